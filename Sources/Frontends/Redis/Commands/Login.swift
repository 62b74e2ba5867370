import RoostBase
import RoostWire

/// The user name and password of an AUTH or HELLO command.
struct Login: Sendable {
  let name: [UInt8]?
  /// A Roost user's token.
  private let password: [UInt8]

  fileprivate init(name: [UInt8]?, password: [UInt8]) throws(CommandInterruption) {
    guard password.count <= RedisLimits.maxUnauthenticatedCommandBytes else {
      throw .failure(.wrongPassword)
    }
    self.name = name
    self.password = password
  }

  init(authCommand command: RedisCommand) throws(CommandInterruption) {
    guard (2...3).contains(command.count) else { throw .failure(.syntax) }
    try self.init(name: command.count == 3 ? command[1] : nil, password: command[command.count - 1])
  }

  /// Returns the command's login, or `nil` if it has none or is malformed.
  ///
  /// A malformed command fails when it runs, because it is parsed the same way there.
  init?(in command: RedisCommand) {
    let login: Login? =
      switch command.name {
      case "AUTH": try? Login(authCommand: command)
      case "HELLO": (try? HelloOptions(command))?.login
      default: nil
      }
    guard let login else { return nil }
    self = login
  }

  var credential: Credential { Credential(token: password.span) }
  /// The cost of computing ``credential``.
  var cost: Int { WorkBudget.requestCost + 8 * password.count }
}

/// The arguments of a HELLO command.
struct HelloOptions: Sendable {
  private(set) var version: Int?
  private(set) var login: Login?
  private(set) var name: [UInt8]?

  init(_ command: RedisCommand) throws(CommandInterruption) {
    guard command.count > 1 else { return }
    guard let requestedVersion = Int64(redis: command[1]) else {
      throw .failure("ERR Protocol version is not an integer or out of range")
    }
    guard requestedVersion == 2 || requestedVersion == 3 else {
      throw .failure("NOPROTO unsupported protocol version")
    }
    version = Int(requestedVersion)
    var indices = try command.optionIndices(from: 2)
    while let index = indices.popFirst() {
      switch command.keyword(index) {
      case "AUTH" where indices.count >= 2:
        login = try Login(name: command[index + 1], password: command[index + 2])
        indices.removeFirst(2)
      case "SETNAME" where !indices.isEmpty: name = command[indices.removeFirst()]
      default:
        throw .failure("ERR Syntax error in HELLO option '\(command.excerpt(index))'")
      }
    }
  }
}
