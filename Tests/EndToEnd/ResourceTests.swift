import RoostBase
import RoostClient
import RoostWire
import Foundation
import Synchronization
import TestSupport
import Testing

/// Descriptors that run out, lines that are full, and a stop in the middle of work.
@Suite(.inTurn) struct ResourceTests {
  private final class Bulk: Sendable {
    let isOver = Atomic(false)
    let written = Atomic(0)
  }

  // Invariants: H6.
  @Test(
    .timeLimit(.minutes(2)),
    .enabled(if: FileManager.default.isExecutableFile(atPath: "/usr/bin/prlimit"), "needs prlimit")
  )
  func withoutADescriptorLeftANodeServesThoseWhomItHasAndDoesNotSpin() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let keeper = try WireClient(to: servers.endpoint(1))
    _ = try keeper.put("k", [1])
    // The next file of the log is being prepared.
    let data = "\(servers.folder)/d1"
    try await eventually({ try FileManager.default.contentsOfDirectory(atPath: data) }) { names in
      names.count { $0.hasSuffix(".log") } >= 2
    }
    let open = try servers.descriptorCount(of: 1)
    try servers.limitDescriptors(of: 1, to: open + 4)
    var crowd: [StillSocket] = []
    for _ in 0..<40 { crowd.append(try StillSocket(to: servers.endpoint(1))) }
    try await keeper.waitForStatus { $0[.acceptFailures] > 0 }
    let before = try servers.processorTicks(of: 1)
    for number in 0..<20 {
      _ = try keeper.put("k", [UInt8(number)])
      try await Task.sleep(for: .milliseconds(50))
    }
    let used = try servers.processorTicks(of: 1) - before
    #expect(used < 40, "hundredths of a second in one second: \(used)")
    // With room again, newcomers are taken.
    crowd = []
    let newcomer = try WireClient(to: servers.endpoint(1))
    #expect(newcomer.hello.verdict == .accepted)
  }

  // Invariants: H6.
  @Test(.timeLimit(.minutes(2)))
  func connectionsLeaveRoomForTheLog() async throws {
    let servers = try Servers(1, openFiles: 200)
    defer { servers.end() }
    _ = try await servers.leader()
    #expect(servers.log(1).contains("takes 72 connections at most instead of 20000"))
    // A leftover connection would free a slot after the first refusal.
    try await servers.waitForStatus(of: 1) { $0[.connections] == 1 }
    var (accepted, refused): ([WireClient], Int) = ([], 0)
    for _ in 0..<150 {
      let client = try WireClient(to: servers.endpoint(1))
      if client.hello.verdict == .accepted { accepted.append(client) } else { refused += 1 }
      if refused > 0 { #expect(client.hello.verdict == .busy) }
    }
    #expect((60...72).contains(accepted.count), "\(accepted.count)")
    // The log goes through several segments meanwhile.
    let value = [UInt8](repeating: 3, count: 1 << 19)
    for _ in 0..<80 { _ = try accepted[0].put("k", value) }
  }

  /// A node that the system gives no more memory ends as if it were killed: the others go on, and it comes back.
  // Invariants: K16.
  @Test(.timeLimit(.minutes(2)))
  func aNodeThatGetsNoMoreMemoryEndsAloneAndComesBack() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try servers.restart(leader, withMemory: scaled(220, full: 300) << 20)
    let value = [UInt8](repeating: 7, count: 1_000_000)
    var count: UInt8 = 0
    while servers.isRunning(leader), count < 255 {
      try await cluster.put([count], value)
      count += 1
    }
    #expect(!servers.isRunning(leader), "it has stored \(count) values and goes on")
    try servers.start(leader)
    let back = try servers.client(of: [leader])
    for key in 0..<count {
      // In debug builds, `Data` compares much faster than `Array`.
      let entry = try #require(try await back.get([key]))
      #expect(Data(entry.value) == Data(value), "key \(key)")
    }
  }

  /// Renewals share a connection with as much as it carries, and a node with as much as it takes.
  // Invariants: F18.
  @Test(.timeLimit(.minutes(2)))
  func renewalsDoNotStarveBehindBulk() async throws {
    let servers = try Servers(scaled(1, full: 3))
    defer { servers.end() }
    _ = try await servers.leader()
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(4)
    let cluster = try Cluster(configuration)
    let bulk = Bulk()
    try await cluster.withLock(.exclusive("held")) { _ in
      await withTaskGroup(of: Void.self) { group in
        for number in 0..<32 {
          group.addTask {
            let value = [UInt8](repeating: UInt8(number), count: 200_000)
            while !bulk.isOver.load(ordering: .relaxed) {
              if (try? await cluster.put([UInt8(number)], value)) != nil {
                bulk.written.add(1, ordering: .relaxed)
              }
            }
          }
        }
        try? await Task.sleep(for: .seconds(scaled(4.5, full: 8)))
        try? await eventually { bulk.written.load(ordering: .relaxed) > 100 }
        bulk.isOver.store(true, ordering: .relaxed)
      }
    }
    // The lock would have been lost, which throws.
    #expect(bulk.written.load(ordering: .relaxed) > 100)
  }

  /// Fifty connections send valid requests over a follower as fast as they can, and read no answer.
  ///
  /// It needs the machine for itself: where other tests take the processors, an election is nobody's fault.
  // Invariants: I4.
  @Test(
    .enabled(if: ProcessInfo.processInfo.environment["ROOST_SOAK_SECONDS"] != nil, "a soak"),
    .timeLimit(.minutes(2))
  )
  func clientsThatReadNothingCauseNoElection() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let (term, follower) = (try await servers.term(), leader % 3 + 1)
    let bulk = Bulk()
    let address = servers.endpoint(follower)
    let flood = Thread {
      guard let clients = try? WireClient.several(50, to: address) else { return }
      let put = Command.operation(.put(Put(key: [1], value: [UInt8](repeating: 1, count: 200))))
      while !bulk.isOver.load(ordering: .relaxed) {
        for client in clients where client.push(put) { bulk.written.add(1, ordering: .relaxed) }
      }
    }
    flood.start()
    var withoutLeader = 0
    for _ in 0..<15 {
      try await Task.sleep(for: .milliseconds(100))
      let status = try WireClient(to: address).status()
      if status.leader == .zero { withoutLeader += 1 }
    }
    bulk.isOver.store(true, ordering: .relaxed)
    #expect(bulk.written.load(ordering: .relaxed) > 1000)
    #expect(withoutLeader == 0)
    #expect(try await servers.term() == term)
  }

  /// What a node took from its clients before it was told to stop is answered, and what it answered is there.
  // Invariants: H7.
  @Test(.timeLimit(.minutes(2)))
  func aStopAnswersWhatWasTaken() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let client = try WireClient(to: servers.endpoint(1))
    let session = try client.openSession()
    let number = try servers.processNumber(of: 1)
    let value = [UInt8](repeating: 1, count: 4000)
    var first: WireClient.Frame?
    for sequence in UInt64(1)...500 {
      let put = Put(key: Array("k\(sequence)".utf8), value: value)
      // The connection may end before the last are sent.
      guard (try? client.send(.operation(.put(put)), of: session, sequence)) != nil else { break }
      guard sequence == 300 else { continue }
      // The node has begun with them when it is told to stop.
      first = try client.next()
      kill(number, SIGTERM)
    }
    var (written, refused) = (0, 0)
    while let frame = try first.take() ?? client.next() {
      switch frame.reply {
      case .written: written += 1
      case .failure(let failure):
        #expect(failure.code.execution != .unknown, "\(failure)")
        refused += 1
      default: Issue.record("an answer of another kind: \(frame.kind)")
      }
    }
    #expect(client.isEnded && servers.waitForEnd(of: 1) == 0)
    #expect(written > 0)
    try servers.start(1)
    let cluster = try servers.client()
    let found = try await cluster.count(.prefix("k"))
    // Nothing that ran went unanswered: who was told nothing was not read any more.
    #expect(found == written, "\(found) are there, \(written) answered, \(refused) refused")
  }
}
