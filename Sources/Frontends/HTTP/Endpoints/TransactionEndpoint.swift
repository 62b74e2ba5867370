import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// The handler for `POST /v1/txn`, which applies several operations atomically in one revision.
///
///     {"if": [{"check": "absent", "key": "a"}], "then": [{"op": "put", "key": "a", "value": "1"}]}
enum TransactionEndpoint {
  static func exchange(for call: HTTPCall) throws(HTTPError) -> any HTTPExchange {
    var transaction = try parse(try call.decodeBody(isTransaction: true))
    transaction.mode = .complete
    let size = TransactionSize(transaction)
    if let violation = size.violation { throw HTTPError(.badRequest, violation) }
    // The wire encoding can be larger than the JSON body, so check the size again.
    guard Operation.transaction(transaction).encoded().count < Request.byteLimit - 64 else {
      throw HTTPError(sharing: .tooLarge, "transaction exceeds the 1.5 MiB size limit")
    }
    return TransactionExchange(transaction, stepCount: size.stepCount)
  }

  // MARK: Request parsing

  private static func parse(_ value: JSON) throws(HTTPError) -> TransactionOperation {
    let allowedKeys = ["if", "then", "else"]
    guard case .object(let members) = value, members.allSatisfy({ allowedKeys.contains($0.name) })
    else {
      throw HTTPError(.badRequest, "expected a JSON object with only 'if', 'then', and 'else' keys")
    }
    return TransactionOperation(
      compares: try steps("if", in: value).map(compare),
      then: try steps("then", in: value).map(operation),
      otherwise: try steps("else", in: value).map(operation)
    )
  }

  private static func steps(_ name: String, in value: JSON) throws(HTTPError) -> [JSON] {
    switch value[name] {
    case nil: return []
    case .array(let steps):
      // Don't spend time on steps that can't be valid.
      let limit = CommandLimits.maxTransactionSize
      guard steps.count <= limit + (name == "if" ? TransactionSize.freeLockChecks : 0) else {
        let kind = name == "if" ? "comparisons" : "operations"
        throw HTTPError(
          .badRequest,
          "transaction has \(steps.count) \(kind); the limit is \(limit)"
        )
      }
      return steps
    default: throw HTTPError(.badRequest, "'\(name)' must be an array")
    }
  }

  private static func compare(_ json: JSON) throws(HTTPError) -> Compare {
    var step = try TransactionStep(json)
    let compare: Compare
    switch try step.keyword("check") {
    case "present": compare = Compare(.exists(key: try step.key(), true))
    case "absent": compare = Compare(.exists(key: try step.key(), false))
    case "lock":
      compare = try Compare(.lockHeld(Fence(lock: step.key("lock"), token: step.number("fence"))))
    case "value": compare = try Compare(.value(key: step.key(), step.value()), step.relation())
    case "count": compare = try Compare(.count(step.prefix(), step.number()), step.relation())
    case "version": compare = try Compare(.version(key: step.key(), step.number()), step.relation())
    case "revision":
      compare = try Compare(.modified(key: step.key(), step.number()), step.relation())
    case "createRevision":
      compare = try Compare(.created(key: step.key(), step.number()), step.relation())
    case "lease":
      compare = try Compare(.lease(key: step.key(), step.number("lease")), step.relation())
    default: throw step.syntaxError("unknown 'check'")
    }
    try step.finish()
    return compare
  }

  private static func operation(_ json: JSON) throws(HTTPError) -> Operation {
    var step = try TransactionStep(json)
    let keepingTTL = WriteOptions(lifetime: .keepExisting)
    let operation: Operation
    switch try step.keyword("op") {
    case "get": operation = .get(Get(key: try step.key()))
    case "list": operation = .range(RangeQuery(try step.prefix()))
    case "put":
      operation = try .put(Put(key: step.key(), value: step.value(), options: step.putOptions()))
    case "delete": operation = .delete(Delete(key: try step.key()))
    case "deletePrefix": operation = .deleteRange(DeleteRange(try step.prefix()))
    case "increment":
      operation = try .update(Update(key: step.key(), .add(step.amount()), options: keepingTTL))
    case "append":
      operation = try .update(Update(key: step.key(), .append(step.value()), options: keepingTTL))
    default: throw step.syntaxError("unknown 'op'")
    }
    try step.finish()
    return operation
  }

  // MARK: Response encoding

  static func json(_ result: TransactionReply) -> JSON {
    .members(
      ("succeeded", .bool(result.succeeded)),
      ("revision", .number(result.revision.rawValue)),
      ("results", .array(result.results.map(json)))
    )
  }

  static func json(_ reply: Reply) -> JSON {
    switch reply {
    case .written(let written):
      .members(
        ("version", .number(written.version)),
        ("number", written.number.map { .number($0) })
      )
    case .deleted(let deleted): .members(("deletedCount", .number(deleted.count)))
    case .value(_, let entry): .members(("entry", entry?.json))
    case .page(let page): .members(("keys", .array(page.entries.map(\.json))))
    case .transaction(let inner): json(inner)
    default: .members()
    }
  }
}

/// A condition or operation, whose fields are removed as they are parsed.
private struct TransactionStep {
  /// The most fields that any step has.
  private static let maxFieldCount = 6

  private let json: JSON
  private var fields: [JSON.Member]

  init(_ json: JSON) throws(HTTPError) {
    guard case .object(let fields) = json, fields.count <= Self.maxFieldCount else {
      let message = "invalid step: expected an object with at most \(Self.maxFieldCount) fields"
      throw HTTPError(.badRequest, message)
    }
    self.json = json
    self.fields = fields
  }

  func syntaxError(_ message: String) -> HTTPError {
    var excerpt: [UInt8] = []
    json.encode(into: &excerpt) { JSON.escape($0.utf8Span.span.extracting(first: 200), into: &$1) }
    let text = String(decoding: excerpt.prefix(200), as: UTF8.self)
    return HTTPError(
      .badRequest,
      "\(message) in \(text)",
      hint: "see Docs/reference/HTTP.md for the transaction syntax"
    )
  }

  private mutating func take<Value>(
    _ name: String,
    _ convert: (JSON) -> Value?
  ) throws(HTTPError) -> Value {
    guard let index = fields.firstIndex(where: { $0.name == name }) else {
      throw syntaxError("missing '\(name)'")
    }
    guard let value = convert(fields.remove(at: index).value) else {
      throw syntaxError("invalid '\(name)'")
    }
    return value
  }

  private mutating func bytes(_ name: String, limit: Int) throws(HTTPError) -> [UInt8] {
    let bytes = try take(name) { $0.bytes }
    guard bytes.count <= limit else { throw syntaxError("'\(name)' exceeds \(limit) bytes") }
    return bytes
  }

  mutating func keyword(_ name: String) throws(HTTPError) -> String {
    String(decoding: try bytes(name, limit: 64), as: UTF8.self)
  }

  /// Parses a key or a lock name.
  mutating func key(_ name: String = "key") throws(HTTPError) -> [UInt8] {
    let key = try bytes(name, limit: CommandLimits.keyByteCount)
    guard !key.isEmpty else { throw syntaxError("'\(name)' must not be empty") }
    return key
  }

  mutating func prefix() throws(HTTPError) -> KeyRange {
    KeyRange(prefix: try bytes("prefix", limit: CommandLimits.keyByteCount))
  }

  mutating func value() throws(HTTPError) -> [UInt8] {
    try bytes("value", limit: CommandLimits.valueByteCount)
  }

  mutating func number(_ name: String = "number") throws(HTTPError) -> UInt64 {
    try take(name) { $0.unsigned }
  }

  mutating func amount() throws(HTTPError) -> Int64 {
    // Parsing a long run of leading zeros would take too long.
    try take("amount") { amount in
      if case .number(let text) = amount, text.utf8.count <= 64 { amount.signed } else { nil }
    }
  }

  mutating func putOptions() throws(HTTPError) -> WriteOptions {
    let lease = json["lease"] == nil ? nil : try number("lease")
    var ttl: UInt64?
    var keepsTTL: Bool = false
    if json["ttl"] != nil {
      ttl = HTTPTarget.milliseconds(try bytes("ttl", limit: 32))
      guard ttl != nil else { throw syntaxError("'ttl' must be a duration such as 30s") }
    }
    if json["keepTtl"] != nil {
      keepsTTL = try take("keepTtl") { if case .bool(let flag) = $0 { flag } else { nil } }
    }
    let lifetime = try KeyEndpoint.lifetime(lease: lease, ttl: ttl, keepsTTL: keepsTTL)
    return WriteOptions(lifetime: lifetime)
  }

  mutating func relation() throws(HTTPError) -> Compare.Relation {
    guard json["operator"] != nil else { return .equal }
    switch try keyword("operator") {
    case "equal": return .equal
    case "notEqual": return .notEqual
    case "less": return .less
    case "lessOrEqual": return .lessOrEqual
    case "greater": return .greater
    case "greaterOrEqual": return .greaterOrEqual
    default: throw syntaxError("unknown 'operator'")
    }
  }

  func finish() throws(HTTPError) {
    if let field = fields.first { throw syntaxError("unexpected '\(field.name)'") }
  }
}
