import Foundation
import RoostCodec
import TestSupport
import Testing

/// Compares the memory that connections are charged for with the memory that is allocated.
@Suite struct MemoryLedgerTests {
  /// The holders that reflection never sees in use, by the reason why they need no scenario.
  private static let exemptions: [String: [String]] = [
    "shared by the node": [
      "HTTPConfiguration.hosts", "NodeInfo.alarms", "NodeInfo.certificateHosts",
    ],
    "of constant size": ["HealthCheck", "MetricsExchange", "StaticResponse", "StatusExchange"],
    "empty between turns": [
      "EtcdCalls.responses", "ScanCursorCache.cursors", "SubscriberCounts.channels",
      "SubscriberCounts.patterns", "TransactionBuffer.pendingQueries",
      "TransactionBuffer.pendingQuerySet", "TransactionBuffer.queryResults",
    ],
    "a small part of something that is measured": [
      "Outcome.earlierSessions", "Outcome.unusedWatches", "RedisScope.endedWatches",
      "RedisScope.newCursors", "TransactionBuffer.missingWatches", "WatchCall.postponedEvents",
      "EncodedWatchEvent.earlierRevisions",
    ],
  ]

  private static func scenarios(for signature: ProtocolSignature) -> [LedgerScenario] {
    switch signature {
    case .native: LedgerScenario.native
    case .http: LedgerScenario.http
    case .etcd: LedgerScenario.etcd
    case .redis: LedgerScenario.redis
    // The driver terminates TLS, and the server closes both kinds of connection.
    case .tls, .unknown: []
    }
  }

  /// Returns the codecs, calls, and exchanges, and the other types that report their memory.
  private static func declaredHolders() throws -> Set<String> {
    var holders: Set<String> = []
    for directory in ["Frontends", "Engine/Codec", "Engine/Server"] {
      let root = repositoryRoot.path + "/Sources/" + directory
      for path in try FileManager.default.subpathsOfDirectory(atPath: root)
      where path.hasSuffix(".swift") {
        var type: Substring?
        for line in try String(contentsOfFile: root + "/" + path, encoding: .utf8).split(
          separator: "\n"
        ) {
          let words = line.split { !$0.isLetter && !$0.isNumber }
          var markers: [Substring] =
            words.contains("var") ? ["heldByteCount", "retainedByteCount"] : []
          if line.first?.isLetter == true || line.first == "@" {
            type = words.drop { !["struct", "class", "enum"].contains($0) }.dropFirst().first
            markers = ["ConnectionCodec", "EtcdCall", "HTTPExchange"]
          }
          if let type, markers.contains(where: words.contains) { holders.insert(String(type)) }
        }
      }
    }
    return holders
  }

  private static func checkAllScenarios() throws {
    var census = HolderCensus()
    for scenario in [.native, .http, .etcd, .redis].flatMap(scenarios) {
      try scenario.survey(into: &census)
      try scenario.check()
    }
    let unused = try declaredHolders().subtracting(census.types).union(census.emptyCollections)
    let missing = unused.subtracting(exemptions.values.joined()).sorted()
    #expect(missing.isEmpty, "add a scenario that fills \(missing)")
  }

  // Invariants: I14.
  @Test(.slow, .requires(.heapMeter)) func connectionsHoldAtMostTwiceTheirCharge() async {
    await #expect(processExitsWith: .success) { try MemoryLedgerTests.checkAllScenarios() }
  }
}
