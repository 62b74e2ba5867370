import RoostBase
import RoostCodec
import RoostWire

/// The user name and password of an AUTH or HELLO command.
struct Login: Sendable {
  let name: [UInt8]?
  /// A Roost user's token, or its password until the command has passed the gate.
  private let password: [UInt8]
  /// The position of the password among the command's arguments.
  private let index: Int

  /// Creates the login whose password is at `index`, after the user name if it has one.
  fileprivate init(_ command: RedisCommand, passwordAt index: Int) throws(CommandInterruption) {
    guard command[index].count <= RedisLimits.maxUnauthenticatedCommandBytes else {
      throw .failure(.wrongPassword)
    }
    name = index > 1 ? command[index - 1] : nil
    password = command[index]
    self.index = index
  }

  init(authCommand command: RedisCommand) throws(CommandInterruption) {
    guard (2...3).contains(command.count) else { throw .failure(.syntax) }
    try self.init(command, passwordAt: command.count - 1)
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
  /// The cost of hashing the login.
  var cost: Int { 4 * WorkBudget.requestCost + 16 * password.count }

  /// Presents the login to the gate, and replaces the command's password with the accepted token.
  func authenticate(
    _ command: inout RedisCommand,
    at gate: inout AuthenticationGate
  ) -> AuthenticationGate.Decision {
    // No user has a longer name, and the command fails if the name isn't that of the token's user.
    let user = Array((name ?? Array("default".utf8)).prefix(CommandLimits.labelByteCount))
    let (decision, token) = gate.authenticate(login: .init(name: user, secret: password))
    guard decision == .accepted else { return decision }
    var arguments = command.arguments
    arguments[index] = token
    command = RedisCommand(arguments)
    return decision
  }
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
        login = try Login(command, passwordAt: index + 2)
        indices.removeFirst(2)
      case "SETNAME" where !indices.isEmpty: name = command[indices.removeFirst()]
      default:
        throw .failure("ERR Syntax error in HELLO option '\(command.excerpt(index))'")
      }
    }
  }
}
