import RoostHTTP
import RoostNode
import RoostRecipes

/// What each of three people has; the same on every member.
struct Ledger: StateMachine, Codable, Storable {
  enum Command: Codable, Storable {
    case deposit(Int, to: String)
    case transfer(Int, from: String, to: String)
  }

  var balances: [String: Int] = [:]

  /// Answers whether it was done.
  mutating func apply(_ command: Command, at context: ApplyContext) -> Bool {
    switch command {
    case .deposit(let sum, let name): balances[name, default: 0] += sum
    case .transfer(let sum, let giver, let taker):
      guard balances[giver, default: 0] >= sum else { return false }
      balances[giver, default: 0] -= sum
      balances[taker, default: 0] += sum
    }
    return true
  }

  func answer(_ name: String) -> Int { balances[name, default: 0] }
}

/// A replicated state machine in one program: three members, and customers who don't notice when members die.
///
///     ledger member 1 &  ledger member 2 &  ledger member 3 &
///     ledger pay 1000    # kill -9 any member meanwhile, and start it again
@main struct Program {
  /// Sockets in this folder; members on several machines have addresses such as `10.0.0.1:7401`.
  static let members: [UInt64: String] = [
    1: "unix:member1.sock", 2: "unix:member2.sock", 3: "unix:member3.sock",
  ]

  static func main() async throws {
    let words = Array(CommandLine.arguments.dropFirst())
    switch (words.first, words.last.flatMap { UInt64($0) }) {
    case ("member", let id?): try await runMember(id)
    case ("pay", let count?): try await pay(count)
    default: print("usage: ledger member 1|2|3, ledger pay COUNT")
    }
  }

  static func runMember(_ id: UInt64) async throws {
    var configuration = NodeConfiguration(
      id: id,
      cluster: 0x1ED6E4,
      peers: members,
      dataDirectory: "member\(id)"
    )
    configuration.allowsBootstrap = true
    // Serves /metrics and health checks. By default, a node speaks only the native protocol.
    configuration.frontends = [.http()]
    configuration.run(Ledger.self)
    let node = try await ClusterNode(configuration)
    print("member \(id) runs")
    try await node.run()
  }

  static func pay(_ count: UInt64) async throws {
    var configuration = ClientConfiguration(endpoints: members.values.sorted())
    // As long as the cluster may need to replace a leader.
    configuration.timeout = .seconds(30)
    try await Cluster.with(configuration) { cluster in
      let ledger = Replicated<Ledger>(on: cluster)
      let (ann, bob) = (try await ledger.query("ann"), try await ledger.query("bob"))
      for _ in 0..<count {
        // Each takes effect once, whatever dies between the question and the answer.
        try await ledger.apply(.deposit(2, to: "ann"))
        let isPaid = try await ledger.apply(.transfer(1, from: "ann", to: "bob"))
        precondition(isPaid, "ann has what she was given")
      }
      let sums = (try await ledger.query("ann") - ann, try await ledger.query("bob") - bob)
      precondition(sums == (Int(count), Int(count)), "\(sums) after \(count) payments")
      print("\(count) payments, and not a cent is missing")
    }
  }
}
