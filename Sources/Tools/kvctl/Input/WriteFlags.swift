import RoostCLI
import RoostClient

/// What goes with a write, as the command line says it.
struct WriteFlags {
  static let commonOptions = [
    Option("if-absent", help: "Only if the key doesn't exist"),
    Option("if-present", help: "Only if the key exists"),
    Option("if-version", .number("N"), help: "Only if the key's version is N"),
    Option("if-revision", .number("N"), help: "Only if the key was last modified at revision N"),
    Option("if-value", .text("TEXT"), help: "Only if the key's value is TEXT"),
    Option("lock", .text("NAME"), help: "Only if this lock is still held with --token"),
    Option("token", .number("N"), help: "The fencing token for --lock"),
    Option.previous,
  ]

  static let expirationOptions = [
    Option("ttl", .time, help: "Delete the key after this time"),
    Option("lease", .number("ID"), help: "Attach the key to a lease"),
    Option("keep-ttl", aliases: ["keep-life"], help: "Keep the key's existing TTL or lease"),
  ]

  var options = PutOptions()

  /// Takes the options of a write, or of a removal, for which there is no lifetime.
  init(_ arguments: inout Arguments, isRemoval: Bool) throws(UsageError) {
    var conditions: [WriteCondition] = []
    if arguments.flag("if-absent") { conditions.append(.absent) }
    if arguments.flag("if-present") { conditions.append(.present) }
    if let number = try arguments.number(of: "if-version") { conditions.append(.version(number)) }
    if let number = try arguments.number(of: "if-revision") { conditions.append(.modified(number)) }
    if let value = arguments.bytes(of: "if-value") { conditions.append(.value(value)) }
    guard conditions.count < 2 else {
      throw UsageError("one condition at a time", hint: "kvctl help txn")
    }
    options.condition = conditions.first
    options.wantsPrevious = arguments.flag("previous")
    let lock = arguments.bytes(of: "lock")
    let token = try arguments.number(of: "token")
    guard (lock == nil) == (token == nil) else {
      throw UsageError("--lock and --token go together")
    }
    if let lock, let token { options.guardedBy = Grant(lock: Key(bytes: lock), token: token) }
    guard !isRemoval else { return }
    var lives: [Expiration] = []
    if let time = try arguments.time(of: "ttl") { lives.append(.time(time)) }
    if let id = try arguments.number(of: "lease") { lives.append(.lease(id)) }
    if arguments.flag("keep-ttl") { lives.append(.kept) }
    guard lives.count < 2 else {
      throw UsageError("--ttl, --lease, and --keep-ttl are mutually exclusive")
    }
    options.expiration = lives.first ?? .unbounded
  }

  /// Says why a write was not made, with what is there instead.
  func reportFailedCondition(of key: [UInt8], _ cluster: Cluster) async throws {
    let found = try await cluster.get(key)
    let name = Escaping.field(key)
    let state =
      switch (options.condition, found) {
      case (_, nil): "there is no key \(name)"
      case (.value(let wanted), let found?):
        "\(name) is \(Self.quoted(found.value)), not \(Self.quoted(wanted))"
      case (.version(let wanted), let found?):
        "\(name) has version \(found.version), not \(wanted)"
      case (.modified(let wanted), let found?):
        "\(name) was changed by revision \(found.modified), not \(wanted)"
      case (_, _?): "there is a key \(name) already"
      }
    Diagnostic.note("\(state); nothing was changed")
  }

  private static func quoted(_ value: [UInt8]) -> String {
    let text = Escaping.field(Array(value.prefix(60)))
    return "\"\(text)\(value.count > 60 ? "…" : "")\""
  }
}
