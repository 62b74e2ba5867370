import RoostBase

/// A client protocol that the fuzzer speaks.
package enum FuzzProtocol: String, CaseIterable, Sendable {
  case native, http, etcd, redis
}

/// The parameters that determine a run.
package struct FuzzPlan: Sendable {
  /// The clients that take part in a run.
  package enum Scenario: Sendable {
    /// Two ordinary users and unauthenticated clients, all isolated from each other.
    case users
    /// Only unauthenticated clients, which must not change anything.
    case anonymous
    /// An admin in addition to the users. The admin may lift the isolation, so it isn't checked.
    case admin
    case authDisabled
  }

  package let seed: UInt64
  /// The protocol of most connections, or `nil` for an even mix.
  package let focus: FuzzProtocol?
  package var scenario: Scenario
  /// The size of the largest values in bytes, which also limits the length of lists.
  package var scale: Int
  package var stepCount = 400

  package init(seed: UInt64, focus: FuzzProtocol?) {
    var random = SplitMix64(seed: ~seed)
    self.seed = seed
    self.focus = focus
    let scenarios: [Scenario] = [.anonymous, .admin, .admin, .authDisabled]
    scenario = random.chance(6, in: 10) ? .users : scenarios[Int(random.below(4))]
    scale = [1 << 10, 64 << 10, 2 << 20][Int(random.below(3))]
  }
}

/// The result of a run.
package struct FuzzReport: Sendable {
  package enum Violation: String, CaseIterable, Sendable {
    case workBudget, slowTurn, clientMemory, residentMemory, livelock, bystander, leak, canary
    case logGrowth
  }

  /// A description of the first violation of each kind.
  package var violations: [Violation: String] = [:]
  package var requestCounts: [FuzzProtocol: Int] = [:]
  package var successCounts: [FuzzProtocol: Int] = [:]
  /// The CPU time of each turn in nanoseconds.
  package var turnTimes: [UInt64] = []
}

/// The measurements of the real process, which don't affect the course of a run.
package struct FuzzMeters {
  package var cpuNanoseconds: () -> UInt64 = { 0 }
  package var residentByteCount: () -> UInt64 = { 0 }
  package var maxTurnNanoseconds: UInt64 = 100_000_000
  /// The limit on the growth of the resident size during a run, including the stored data.
  package var maxResidentGrowth: UInt64 = 1 << 30

  package init() {}
}

enum FuzzUser: CaseIterable {
  case alice, bob
  /// The owner of the canaries, who sends only the bystander's requests.
  case carol
  case admin, anonymous, impostor

  static let ordinary: [FuzzUser] = [.alice, .bob, .carol]

  var token: String? { self == .anonymous ? nil : "\(self)-\(self)-\(self)" }
  var database: Int { (Self.ordinary.firstIndex(of: self) ?? 0) + 1 }

  /// A marker that this user puts in its data and that no other user ever sends.
  var secret: [UInt8] {
    switch self {
    case .alice: Array("QzWmPvKdRjTnYbG".utf8)
    case .bob: Array("ZqLfVcJwNsUgDyM".utf8)
    case .carol: Array("JtBrXpFaOuCiWlS".utf8)
    case .admin, .anonymous, .impostor: []
    }
  }
}
