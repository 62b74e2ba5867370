import RoostBase
import RoostCLI
import RoostClient

/// The condition, fencing, and expiration options of `kvctl put` and `kvctl rm`.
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
    Option("keep-ttl", help: "Keep the key's existing TTL or lease"),
  ]

  var options = PutOptions()

  /// Parses the write options, skipping the expiration options if `isRemoval` is set.
  init(_ arguments: inout Arguments, isRemoval: Bool) throws(UsageError) {
    var conditions: [WriteCondition] = []
    if arguments.flag("if-absent") { conditions.append(.absent) }
    if arguments.flag("if-present") { conditions.append(.present) }
    if let version = try arguments.number(of: "if-version") { conditions.append(.version(version)) }
    if let revision = try arguments.number(of: "if-revision") {
      conditions.append(.modified(StoreRevision(revision)))
    }
    if let value = arguments.bytes(of: "if-value") { conditions.append(.value(value)) }
    guard conditions.count < 2 else {
      throw UsageError("only one --if-* condition is allowed", hint: "kvctl help txn")
    }
    options.condition = conditions.first
    options.wantsPrevious = arguments.flag("previous")
    let lock = arguments.bytes(of: "lock")
    let token = try arguments.number(of: "token")
    guard (lock == nil) == (token == nil) else {
      throw UsageError("--lock and --token must be used together")
    }
    if let lock, let token {
      options.guardedBy = Grant(lock: Key(bytes: lock), token: FencingToken(token))
    }
    guard !isRemoval else { return }
    var expirations: [Expiration] = []
    if let ttl = try arguments.time(of: "ttl") { expirations.append(.time(ttl)) }
    if let id = try arguments.number(of: "lease") { expirations.append(.lease(LeaseID(id))) }
    if arguments.flag("keep-ttl") { expirations.append(.kept) }
    guard expirations.count < 2 else {
      throw UsageError("--ttl, --lease, and --keep-ttl are mutually exclusive")
    }
    options.expiration = expirations.first ?? .unbounded
  }

  /// Reads the key's current state and prints why the condition failed.
  func reportFailedCondition(of key: [UInt8], _ cluster: ClusterClient) async throws {
    let entry = try await cluster.get(key)
    let name = Escaping.field(key)
    let reason =
      switch (options.condition, entry) {
      case (_, nil): "key not found: \(name)"
      case (.value(let expected), let entry?):
        "\(name) is \(Self.quoted(entry.value)), expected \(Self.quoted(expected))"
      case (.version(let expected), let entry?):
        "\(name) has version \(entry.version), expected \(expected)"
      case (.modified(let expected), let entry?):
        "\(name) was last modified at revision \(entry.modified), expected \(expected)"
      case (_, _?): "key \(name) already exists"
      }
    Diagnostic.note("\(reason); nothing was changed")
  }

  private static func quoted(_ value: [UInt8]) -> String {
    let text = Escaping.field(Array(value.prefix(60)))
    return "\"\(text)\(value.count > 60 ? "…" : "")\""
  }
}
