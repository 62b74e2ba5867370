import ClusterSupport
import TestSupport
import RoostBase
@testable import RoostClient
import RoostClientCore
import RoostPlatform
import RoostSimulation
import RoostWire
import Foundation
import Synchronization
import Testing

/// Concurrent clients that operate on a few keys and record a history for the linearizability
/// checker.
final class RecordedClients: Sendable {
  private struct History {
    var calls: [String: [RegisterCall]] = [:]
    var completedCount = 0
    var unknownCount = 0
  }

  private let history = Mutex(History())
  private let shouldStop = Atomic(false)
  private let keys = (0..<6).map { "key \($0)" }
  private let timeout: Duration
  private let configuration: ClientConfiguration

  /// Creates clients that record a call's outcome as unknown after `timeout`.
  init(of servers: Servers, timeout: Duration = .seconds(8)) {
    self.timeout = timeout
    configuration = servers.configuration()
  }

  var completedCount: Int { history.withLock { $0.completedCount } }
  var unknownCount: Int { history.withLock { $0.unknownCount } }

  /// Runs `count` clients until `body` returns.
  func runWorkload(_ count: Int, while body: () async throws -> Void) async throws {
    try await withThrowingTaskGroup(of: Void.self) { group in
      for clientID in 1...count { group.addTask { try await self.runClient(clientID) } }
      do {
        try await body()
      } catch {
        shouldStop.store(true, ordering: .relaxed)
        throw error
      }
      shouldStop.store(true, ordering: .relaxed)
      try await group.waitForAll()
    }
  }

  private func runClient(_ clientID: Int) async throws {
    var settings = ClientSettings()
    settings.failsFast = false
    settings.identity = .session(ttl: patience)
    settings.quorumTimeout = timeout
    let endpoints = configuration.endpoints
    let parsedEndpoints = endpoints.compactMap { Destination($0) }
    let engine = try ClientEngine(
      names: endpoints,
      parsedEndpoints,
      settings,
      tokenFile: configuration.tokenFile
    )
    try engine.start()
    var value = Int64(clientID) * 1_000_000
    while !shouldStop.load(ordering: .relaxed) {
      let key = keys[.random(in: keys.indices)]
      value += 1
      await call(Self.randomAction(value), on: key, engine)
      try await Task.sleep(for: .milliseconds(Int.random(in: 1...scaled(40, full: 8))))
    }
    await engine.close()
    engine.stop()
  }

  private static func randomAction(_ value: Int64) -> RegisterCall.Action {
    switch Int.random(in: 0..<10) {
    case 0..<4: .read
    case 4..<7: .put(value)
    case 7: .putIf(.absent, value)
    case 8: .add(1)
    default: .delete
    }
  }

  private func call(_ action: RegisterCall.Action, on key: String, _ engine: ClientEngine) async {
    let start = SystemClock.monotonicNanoseconds()
    let result = await engine.call(action.call(on: Array(key.utf8)), within: timeout).result
    let end = SystemClock.monotonicNanoseconds()
    let outcome: RegisterCall.Outcome
    switch result {
    case .replied(let bytes):
      guard let reply = try? Reply(decodingAll: bytes), let replyOutcome = action.outcome(of: reply)
      else {
        return  // Skip unexecuted writes and failed reads.
      }
      outcome = replyOutcome
    case .failed(let failure):
      guard failure.mayHaveExecuted, action != .read else { return }
      outcome = .unknown
    }
    history.withLock { history in
      if outcome == .unknown { history.unknownCount += 1 } else { history.completedCount += 1 }
      let endTime = outcome == .unknown ? UInt64.max : end
      history.calls[key, default: []].append(RegisterCall(action, outcome, during: start...endTime))
    }
  }

  /// Records a test failure for each key whose history can't be shown to be linearizable.
  func checkLinearizability() {
    for (key, calls) in history.withLock({ $0.calls }) {
      switch RegisterChecker.check(calls) {
      case .linearizable: break
      case .undecided: Issue.record("\(key): too many concurrent calls to check linearizability")
      case .notLinearizable(let violation):
        let context = calls[max(0, violation.call - 12)...min(violation.call + 2, calls.count - 1)]
        Issue.record(
          "\(key): \(calls[violation.call]) is not linearizable from \(violation.possibleStates); \(context)"
        )
      }
    }
  }
}

extension RegisterCall.Action {
  func call(on key: [UInt8]) -> CallKind {
    switch self {
    case .read: .query(.linearizable, .get(Get(key: key)))
    case .put(let value): .command(.operation(.put(Put(key: key, value: text(value)))))
    case .putIf(_, let value):
      .command(
        .operation(
          .put(Put(key: key, value: text(value), options: WriteOptions(condition: .absent)))
        )
      )
    case .add(let amount): .command(.operation(.update(Update(key: key, .add(amount)))))
    case .delete: .command(.operation(.delete(Delete(key: key))))
    }
  }

  private func text(_ value: Int64) -> [UInt8] { Array("\(value)".utf8) }

  /// Returns the outcome that `reply` represents, or `nil` if the action had no effect.
  func outcome(of reply: Reply) -> RegisterCall.Outcome? {
    switch reply {
    case .written(let written):
      return .written(version: written.version, number: written.number)
    case .deleted(let deleted): return .deleted(deleted.count > 0)
    case .value(_, let entry):
      guard let entry else { return .observed(.absent) }
      let value = Int64(String(decoding: entry.value, as: UTF8.self)) ?? 0
      return .observed(RegisterState(value: value, version: entry.version))
    case .failure(let failure):
      if failure.code == .conditionFailed { return .rejected }
      return failure.code.execution == .unknown && self != .read ? .unknown : nil
    default: return nil
    }
  }
}
