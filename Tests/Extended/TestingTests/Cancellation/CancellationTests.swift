import Foundation
import RoostRecipes
import RoostTesting
import RoostWire
import Synchronization
import TestSupport
import Testing

/// Interrupts the public calls at each of their steps, and checks that they leave nothing behind.
@Suite(.serialized) struct CancellationTests {
  enum Interruption: CaseIterable {
    case cancellation
    /// The task is canceled, and the cluster is too slow for the cleanup to finish in time.
    case cancellationDuringStall
    /// The task is canceled, and the requests and replies on their way are lost.
    case cancellationWhileDisconnected
    /// The call's own timeout expires.
    case timeout
  }

  private static let timeout = Duration.milliseconds(400)
  /// The length of a fault, which exceeds both the timeout and the grace period of a cancellation.
  private static let faultDuration = Duration.milliseconds(500)
  /// The time after which a call that hasn't returned is only waiting.
  private static let callDuration = Duration.milliseconds(30)

  // Invariants: E16.
  @Test(.slow, arguments: Interruption.allCases)
  func interruptedCallLeavesNothingBehind(interruption: Interruption) async throws {
    let stride = interruption == .cancellation ? scaled(3, full: 1) : scaled(11, full: 1)
    for call in InterruptibleCall.all {
      try await withFastCluster { test in
        var configuration = ClientConfiguration()
        configuration.timeout = Self.timeout
        // The window is then always full enough to slide past an abandoned request.
        configuration.requestWindow = 2
        let client = try test.client(configuration)
        let session = try await client.openSession()
        var step = 0
        while try await Self.run(call, on: client, in: test, interruption, after: step) {
          step += stride
        }
        try await test.sleep(3)
        let leftovers = try await Self.leftovers(in: test)
        #expect(step > 0 && leftovers == [], "\(call.names)")
        let isSameSession = client.session() == session
        #expect(isSameSession, "the end of the session would hide what \(call.names) left behind")
      }
    }
  }

  @Test func everyPublicCallIsInterrupted() throws {
    let file = repositoryRoot.appendingPathComponent("Tests/Compatibility/Interfaces/swift.txt")
    let text = try String(contentsOf: file, encoding: .utf8)
    var names: Set<String> = []
    for line in text.split(separator: "\n") where line.contains(" async") {
      let words = line.prefix { $0 != "(" && $0 != "<" }.split(separator: " ")
      names.insert("\(words[0].dropLast()).\(words[words.count - 1])")
    }
    names.subtract(
      InterruptibleCall.all.flatMap { $0.names.split(separator: " ").map(String.init) }
    )
    let exempt = InterruptibleCall.exemptPrefixes
    #expect(names.filter { !exempt.contains(where: $0.hasPrefix) }.sorted() == [])
  }

  /// Runs a call in a namespace of its own, and returns whether it lasted for `stepCount` steps.
  private static func run(
    _ call: InterruptibleCall,
    on client: ClusterClient,
    in test: TestCluster,
    _ interruption: Interruption,
    after stepCount: Int
  ) async throws -> Bool {
    let space = client.namespace(Key("step-\(stepCount)"))
    try await call.prepare(space)
    let end = test.clock.now.advanced(by: callDuration)
    let didReturn = OneTimeEvent()
    let task = Task {
      defer { didReturn.signal() }
      try await call.run(space)
    }
    await test.interrupt(afterSteps: stepCount) {
      if interruption != .timeout { task.cancel() }
    }
    let wasInterrupted = !didReturn.hasHappened && test.clock.now < end || stepCount == 0
    switch interruption {
    case .cancellation: break
    case .cancellationDuringStall, .timeout:
      await test.inject(.diskStall, into: .leader, for: faultDuration)
    case .cancellationWhileDisconnected:
      await test.inject(.disconnect, into: client, for: faultDuration)
    }
    if interruption != .cancellation { try await test.clock.sleep(for: faultDuration * 1.5) }
    task.cancel()
    if let error = await task.failure {
      let isExpected = error is CancellationError || (error as? RoostError)?.isOutage == true
      #expect(isExpected, "\(call.names) threw \(error) at step \(stepCount)")
    }
    // The cleanup must not count among the next run's steps.
    try await test.sleep(0.01)
    return wasInterrupted
  }

  /// Describes everything in the cluster that lasts for as long as a client does.
  private static func leftovers(in test: TestCluster) async throws -> [String] {
    let cluster = test.cluster
    var leftovers = try await cluster.admin.locks().map { "lock \($0.name)" }
    for try await entry in cluster.entries(as: [UInt8].self) where entry.lease != nil {
      // A result expires by itself, but only after ten seconds.
      if !"\(entry.key)".contains("single-flight") { leftovers.append("key \(entry.key)") }
    }
    let watchCount = try #require(await cluster.status().status?.leader)[.watches]
    return leftovers + (watchCount > 0 ? ["\(watchCount) watches"] : [])
  }
}
