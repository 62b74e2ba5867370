import RoostBase
import RoostCLI
import RoostClient
import RoostWire

/// The condition, fencing, and expiration options of `kvctl put` and `kvctl rm`.
struct WriteFlags {
  static let commonOptions = [
    Option("if-absent", help: "Only if the key doesn't exist"),
    Option("if-present", help: "Only if the key exists"),
    Option("if-version", .number("N"), help: "Only if the key's version is N"),
    Option("if-revision", .number("N"), help: "Only if the key was last modified at revision N"),
    Option("if-value", .text("TEXT"), help: "Only if the key's value is TEXT"),
    Option("lock", .text("NAME"), help: "Only if this lock is still held with --fence"),
    Option("fence", .number("N"), help: "The fencing token for --lock"),
    Option.previous,
  ]

  static let expirationOptions = [
    Option(
      "ttl",
      .duration(.milliseconds(1) ... .milliseconds(CommandLimits.maxKeyTTL), defaultUnit: "s"),
      help: "Delete the key after this time"
    ),
    Option("lease", .number("ID"), help: "Attach the key to a lease"),
    Option("keep-ttl", help: "Keep the key's existing TTL or lease"),
  ]

  var options = PutOptions()

  /// Parses ``commonOptions``.
  init(_ arguments: inout Arguments) throws(UsageError) {
    var conditions: [Condition] = []
    if arguments.flag("if-absent") { conditions.append(.absent) }
    if arguments.flag("if-present") { conditions.append(.present) }
    if let version = try arguments.number(of: "if-version") { conditions.append(.version(version)) }
    if let revision = try arguments.number(of: "if-revision") {
      conditions.append(.modified(Revision(revision)))
    }
    if let value = arguments.bytes(of: "if-value") { conditions.append(.value(value)) }
    guard conditions.count < 2 else {
      throw UsageError("only one --if-* condition is allowed", hint: "kvctl help txn")
    }
    options.condition = conditions.first
    options.wantsPrevious = arguments.flag("previous")
    let lock = arguments.bytes(of: "lock")
    let fence = try arguments.number(of: "fence")
    guard (lock == nil) == (fence == nil) else {
      throw UsageError("--lock and --fence must be used together")
    }
    if let lock, let fence {
      options.guardedBy = Grant(lock: Key(bytes: lock), token: FencingToken(fence))
    }
  }

  /// Parses ``expirationOptions``.
  static func expiration(_ arguments: inout Arguments) throws(UsageError) -> Expiration {
    var expirations: [Expiration] = []
    if let ttl = try arguments.time(of: "ttl") { expirations.append(.time(ttl)) }
    if let id = try arguments.number(of: "lease") { expirations.append(.lease(LeaseID(id))) }
    if arguments.flag("keep-ttl") { expirations.append(.kept) }
    guard expirations.count < 2 else {
      throw UsageError("--ttl, --lease, and --keep-ttl are mutually exclusive")
    }
    return expirations.first ?? .unbounded
  }

  /// Performs a write, and reads the key to explain the error if its condition fails.
  func write<Value>(
    _ key: [UInt8],
    to target: Target,
    _ body: (ClusterClient) async throws -> Value
  ) async throws -> Value {
    try await target.run { cluster in
      do { return try await body(cluster) } catch let error as RoostError
        where error.code == .conditionFailed
      {
        let message = "\(try await describeMismatch(of: key, cluster)); nothing was changed"
        throw Diagnostic(message, ExitCode.checkFailed, code: error.code.rawValue)
      }
    }
  }

  private func describeMismatch(of key: [UInt8], _ cluster: ClusterClient) async throws -> String {
    let entry = try await cluster.get(key)
    let name = Escaping.field(key)
    return switch (options.condition, entry) {
    case (_, nil): "key not found: \(name)"
    case (.value(let expected), let entry?):
      "\(name) is \(Self.quoted(entry.value)), expected \(Self.quoted(expected))"
    case (.version(let expected), let entry?):
      "\(name) has version \(entry.version), expected \(expected)"
    case (.modified(let expected), let entry?):
      "\(name) was last modified at revision \(entry.modified), expected \(expected)"
    case (_, _?): "key \(name) already exists"
    }
  }

  private static func quoted(_ value: [UInt8]) -> String {
    let text = Escaping.field(Array(value.prefix(60)))
    return "\"\(text)\(value.count > 60 ? "…" : "")\""
  }
}
