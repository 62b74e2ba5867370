import Foundation
import RoostNode

enum BankError: Error, Codable, Storable { case invalidAmount, frozen }

/// Adds without trapping, because a trap in `apply` would crash every member.
private func sum(_ balance: Int, _ amount: Int) throws(BankError) -> Int {
  let (sum, overflow) = balance.addingReportingOverflow(amount)
  guard amount > 0, !overflow else { throw .invalidAmount }
  return sum
}

/// The state machine in the first release of the service.
struct BankV1: StateMachine, Codable, Storable {
  enum Command: Codable, Storable { case deposit(Int, to: String) }

  static let name = "bank"
  var balances: [String: Int] = [:]

  mutating func apply(_ command: Command, at context: ApplyContext) throws(BankError) {
    switch command {
    case .deposit(let amount, let name): balances[name] = try sum(balances[name] ?? 0, amount)
    }
  }

  func answer(_ name: String) -> Int { balances[name] ?? 0 }
}

/// The state machine in the second release, which adds a command and a stored property.
struct BankV2: StateMachine, Codable, Storable {
  enum Command: Codable, Storable {
    case deposit(Int, to: String)
    case freeze(String, ticket: UUID)
  }

  static let name = "bank"
  static let version = 2
  static func version(of command: Command) -> Int { if case .freeze = command { 2 } else { 1 } }

  var balances: [String: Int] = [:]
  var frozen: Set<String> = []

  init() {}

  init(from decoder: any Decoder) throws {
    let container = try decoder.container(keyedBy: CodingKeys.self)
    balances = try container.decode([String: Int].self, forKey: .balances)
    frozen = decoder.writerVersion == 1 ? [] : try container.decode(Set.self, forKey: .frozen)
  }

  mutating func apply(_ command: Command, at context: ApplyContext) throws(BankError) {
    switch command {
    case .deposit(let amount, let name):
      guard !frozen.contains(name) else { throw .frozen }
      balances[name] = try sum(balances[name] ?? 0, amount)
    case .freeze(let name, _): frozen.insert(name)
    }
  }

  func answer(_ name: String) -> Int { balances[name] ?? 0 }
}
