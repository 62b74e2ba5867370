import RoostBase

/// A client protocol that the fuzzer speaks.
package enum FuzzProtocol: String, CaseIterable, Sendable {
  case native, http, etcd, redis
}

/// The parameters of a run.
package struct FuzzPlan: Sendable {
  /// The clients that take part in a run.
  package enum Scenario: Sendable {
    /// Two ordinary users, a read-only user, and unauthenticated clients.
    case users
    /// A read-only user and unauthenticated clients, which must not change any user's data.
    case readers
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
  /// The options that vary the node's configuration.
  package let nodeOptions: [String]

  package init(seed: UInt64, focus: FuzzProtocol?) {
    var random = SplitMix64(seed: ~seed)
    self.seed = seed
    self.focus = focus
    let scenarios: [Scenario] = [.anonymous, .readers, .readers, .admin, .authDisabled]
    scenario = random.chance(1, in: 2) ? .users : scenarios[Int(random.below(5))]
    scale = [1 << 10, 64 << 10, 2 << 20][Int(random.below(3))]
    nodeOptions = ["--audit=writes", "--frame-timeout=1s"].filter { _ in random.chance(1, in: 4) }
  }
}

/// The result of a run.
package struct FuzzReport: Sendable {
  package enum Violation: String, CaseIterable, Sendable {
    case crash, stall, election, memory, livelock, bystander, leak, canary, logGrowth, logFlood
  }

  /// A description of the first violation of each kind.
  package var violations: [Violation: String] = [:]
  package var requestCounts: [FuzzProtocol: Int] = [:]
  package var successCounts: [FuzzProtocol: Int] = [:]
  /// The most CPU time that the event loop used while a request waited, in nanoseconds.
  package var longestStall: UInt64 = 0
  package var peakByteCount: UInt64 = 0
}

/// The limits that each node's process must stay within.
package struct FuzzLimits: Sendable {
  /// The nodes' election timeout, with which a cluster makes progress even on a busy machine.
  package static let electionSeconds = 1

  /// The real time between two answers from all nodes beyond which an election is expected.
  package var slowTurn = Duration.seconds(electionSeconds) / 3
  /// The CPU time that the event loop may use while a request waits.
  package var stallNanoseconds: UInt64
  /// The resident size that the process may reach, including the stored data.
  package var byteCount: UInt64
  /// The real time after which a node that doesn't answer is considered to hang.
  package var timeout = Duration.seconds(60)

  package init(stallNanoseconds: UInt64, byteCount: UInt64) {
    self.stallNanoseconds = stallNanoseconds
    self.byteCount = byteCount
  }
}

enum FuzzUser: CaseIterable {
  case alice, bob
  /// The owner of the canaries, who sends only the bystander's requests.
  case carol
  /// A user that may only read alice's keys.
  case reader
  case admin, anonymous, impostor

  static let ordinary: [FuzzUser] = [.alice, .bob, .carol]

  var token: String? { self == .anonymous ? nil : "\(self)-\(self)-\(self)" }
  var database: Int { (Self.ordinary.firstIndex(of: dataOwner) ?? 0) + 1 }
  /// The user whose data this user may read.
  var dataOwner: FuzzUser { self == .reader ? .alice : self }

  /// A marker that this user puts in its data and that no other user ever sends.
  var secret: [UInt8] {
    switch self {
    case .alice: Array("QzWmPvKdRjTnYbG".utf8)
    case .bob: Array("ZqLfVcJwNsUgDyM".utf8)
    case .carol: Array("JtBrXpFaOuCiWlS".utf8)
    case .reader, .admin, .anonymous, .impostor: []
    }
  }
}
