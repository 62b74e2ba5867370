import RoostHTTP
import RoostNode
import RoostRecipes

/// A replicated state machine that tracks account balances.
struct Ledger: StateMachine, Codable, Storable {
  enum Command: Codable, Storable {
    case deposit(Int, to: String)
    case transfer(Int, from: String, to: String)
  }

  var balances: [String: Int] = [:]

  /// Applies a command, returning `false` if the amount is invalid or the funds are insufficient.
  mutating func apply(_ command: Command, at context: ApplyContext) -> Bool {
    switch command {
    case .deposit(let amount, let name): return credit(amount, to: name)
    case .transfer(let amount, let sender, let recipient):
      guard balances[sender, default: 0] >= amount, credit(amount, to: recipient) else {
        return false
      }
      balances[sender, default: 0] -= amount
      return true
    }
  }

  /// Adds to a balance without trapping, because a trap would crash every member.
  private mutating func credit(_ amount: Int, to name: String) -> Bool {
    let (sum, overflow) = balances[name, default: 0].addingReportingOverflow(amount)
    guard amount > 0, !overflow else { return false }
    balances[name] = sum
    return true
  }

  func answer(_ name: String, at context: QueryContext) -> Int { balances[name, default: 0] }
}

/// Runs a member of a three-node ledger cluster, or a client that tolerates member failures.
///
///     ledger member 1 &  ledger member 2 &  ledger member 3 &
///     ledger pay 1000    # kill and restart any member while this runs
@main struct Program {
  /// The members' addresses, which are Unix sockets in the working directory.
  ///
  /// To run on separate machines, use TCP addresses such as `10.0.0.1:7401`.
  static let members: [MemberID: String] = [
    1: "unix:member1.sock", 2: "unix:member2.sock", 3: "unix:member3.sock",
  ]

  static func main() async throws {
    let arguments = Array(CommandLine.arguments.dropFirst())
    switch (arguments.first, arguments.last.flatMap { UInt64($0) }) {
    case ("member", let id?): try await runMember(MemberID(id))
    case ("pay", let count?): try await pay(count)
    default: print("usage: ledger member 1|2|3, ledger pay COUNT")
    }
  }

  static func runMember(_ id: MemberID) async throws {
    var configuration = NodeConfiguration(
      id: id,
      cluster: 0x1ED6E4,
      peers: members,
      dataDirectory: "member\(id)"
    )
    configuration.startMode = .bootstrap
    // Serves /metrics and health checks. By default, a node speaks only the native protocol.
    configuration.frontends = [.http()]
    configuration.stateMachine = Ledger.self
    let node = try await ClusterNode(configuration)
    print("member \(id) started")
    try await node.run()
  }

  static func pay(_ count: UInt64) async throws {
    var configuration = ClientConfiguration(endpoints: members.values.sorted())
    // Allow enough time for leader elections.
    configuration.timeout = .seconds(30)
    try await ClusterClient.with(configuration) { cluster in
      let ledger = Replicated<Ledger>(on: cluster)
      let ann = try await ledger.query("ann")
      let bob = try await ledger.query("bob")
      for _ in 0..<count {
        // Each command is applied exactly once, even if a member crashes before replying.
        try await ledger.apply(.deposit(2, to: "ann"))
        let didTransfer = try await ledger.apply(.transfer(1, from: "ann", to: "bob"))
        precondition(didTransfer, "transfer failed despite a sufficient deposit")
      }
      let deltas = (try await ledger.query("ann") - ann, try await ledger.query("bob") - bob)
      precondition(deltas == (Int(count), Int(count)), "expected \(count) each, got \(deltas)")
      print("\(count) payments completed; balances verified")
    }
  }
}
