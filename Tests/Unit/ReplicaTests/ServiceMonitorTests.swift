import RoostBase
@testable import RoostReplica
import RoostWire
import Testing

@Suite struct ServiceMonitorTests {
  /// Each history lists conditions with their durations in tenths of a second.
  @Test(arguments: [
    ("behind 19", "serving"), ("behind 20", "unavailable 20"),
    ("applying 150", "serving"), ("loading 150", "serving"), ("receiving 150", "serving"),
    // Neither an outage nor a stopped process counts as time behind the leader.
    ("behind 10, alone 600, behind 5", "serving"), ("frozen 600, behind 5", "serving"),
    ("frozen 600, alone 1", "leaderless 5"),
    // A stuck node takes clients back only once it has caught up, but progress keeps its streams.
    ("behind 30, applying 150", "unavailable 0"), ("behind 30, current 1", "serving"),
    ("behind 30, alone 10", "unavailable 30"), ("behind 30, alone 20", "leaderless 20"),
    ("behind 30, alone 600, behind 1", "unavailable 31"),
  ])
  func derivesStateFromHistory(history: String, expected: String) throws {
    var now = Instant.ms(0)
    var applied = LogIndex.zero
    var monitor = ServiceMonitor(heartbeatInterval: .milliseconds(50), isMember: true, now: now)
    for words in history.split(separator: ",").map({ $0.split(separator: " ") }) {
      for _ in 0..<(try #require(Int(words[1]))) {
        now = now.advanced(by: .milliseconds(100))
        if words[0] == "applying" { applied = LogIndex(applied.rawValue + 1) }
        if words[0] == "receiving" { monitor.didReceiveData() }
        let observation = ServiceMonitor.Observation(
          error: nil,
          hasLeader: words[0] != "alone",
          nanosecondsSinceContact: 0,
          applied: applied,
          isCurrent: words[0] == "current",
          staleness: .max,
          isWorking: words[0] == "loading",
          isDiskFull: false
        )
        if words[0] != "frozen" { monitor.update(observation, now: now) }
      }
    }
    let actual =
      switch monitor.state {
      case .serving: "serving"
      case .leaderless(let since): "leaderless \(now.nanoseconds(since: since) / 100_000_000)"
      case .unavailable(_, let since, _):
        "unavailable \(now.nanoseconds(since: since) / 100_000_000)"
      }
    #expect(actual == expected)
  }
}
