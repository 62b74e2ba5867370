import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// The handler for `POST /v1/txn`, which applies several operations atomically in one revision.
///
///     {"if": [["absent","done/7"]], "then": [["put","done/7","yes"]], "else": [["get","done/7"]]}
///
/// Steps use the same syntax as `kvctl txn`. Each is either an array of arguments or a
/// space-separated string.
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
    var compares: [Compare] = []
    for step in try steps("if", in: value) { compares.append(try compare(step)) }
    return TransactionOperation(
      compares: compares,
      then: try operations("then", in: value),
      otherwise: try operations("else", in: value)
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

  private static func operations(
    _ name: String,
    in value: JSON
  ) throws(HTTPError) -> [Operation] {
    var operations: [Operation] = []
    for step in try steps(name, in: value) { operations.append(try operation(step)) }
    return operations
  }

  private static func compare(_ step: JSON) throws(HTTPError) -> Compare {
    var parser = try TransactionStepParser(step)
    let subject = try parser.next("comparison target").text
    let key = try parser.key(allowsEmpty: subject == "count")
    let compare: Compare
    switch subject {
    case "exists": compare = Compare(.exists(key: key, true))
    case "absent": compare = Compare(.exists(key: key, false))
    case "held": compare = Compare(.lockHeld(Fence(lock: key, token: try parser.number())))
    case "value":
      let relation = try parser.relation()
      compare = Compare(.value(key: key, try parser.value()), relation)
    default:
      let relation = try parser.relation()
      let number = try parser.number()
      switch subject {
      case "count": compare = Compare(.count(KeyRange(prefix: key), number), relation)
      case "version": compare = Compare(.version(key: key, number), relation)
      case "created": compare = Compare(.created(key: key, number), relation)
      case "modified": compare = Compare(.modified(key: key, number), relation)
      case "lease": compare = Compare(.lease(key: key, number), relation)
      default: throw parser.syntaxError("unknown comparison target '\(subject)'")
      }
    }
    try parser.finish()
    return compare
  }

  private static func operation(_ step: JSON) throws(HTTPError) -> Operation {
    var parser = try TransactionStepParser(step)
    let action = try parser.next("operation").text
    let key = try parser.key(allowsEmpty: action == "list" || action == "delprefix")
    let operation: Operation
    switch action {
    case "put": operation = .put(Put(key: key, value: try parser.value()))
    case "del": operation = .delete(Delete(key: key))
    case "delprefix": operation = .deleteRange(DeleteRange(KeyRange(prefix: key)))
    case "get": operation = .get(Get(key: key))
    case "list": operation = .range(RangeQuery(KeyRange(prefix: key)))
    case "add": operation = .update(Update(key: key, .add(try parser.signedNumber())))
    case "append": operation = .update(Update(key: key, .append(try parser.value())))
    default: throw parser.syntaxError("unknown operation '\(action)'")
    }
    try parser.finish()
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
    case .deleted(let deleted): .members(("deleted", .number(deleted.count)))
    case .value(_, let entry): entry?.json ?? .null
    case .page(let page): .members(("keys", .array(page.entries.map(\.json))))
    case .transaction(let inner): json(inner)
    default: .members()
    }
  }
}

/// A parser that consumes the arguments of one transaction step in order.
private struct TransactionStepParser {
  /// A step argument, which may contain text or binary data.
  struct Argument {
    let bytes: [UInt8]
    /// The argument as a keyword or number, truncated because neither can be long.
    var text: String { String(decoding: bytes.prefix(64), as: UTF8.self) }
  }

  /// The number of arguments that is too many for any step.
  private static let excessArgumentCount = 5

  private let step: JSON
  private var arguments: ArraySlice<Argument>

  init(_ step: JSON) throws(HTTPError) {
    self.step = step
    switch step {
    case .string(let text):
      arguments =
        Array(text.utf8).split(separator: 32, maxSplits: Self.excessArgumentCount)
        .map { Argument(bytes: Array($0)) }[...]
    case .array(let list):
      var arguments: [Argument] = []
      arguments.reserveCapacity(Self.excessArgumentCount)
      for element in list.prefix(Self.excessArgumentCount) {
        switch element {
        case .number(let text): arguments.append(Argument(bytes: Array(text.utf8)))
        default:
          guard let bytes = element.bytes else {
            throw HTTPError(
              .badRequest,
              "argument must be a string, number, or {\"base64\":\"...\"}"
            )
          }
          arguments.append(Argument(bytes: bytes))
        }
      }
      self.arguments = arguments[...]
    default: throw HTTPError(.badRequest, "invalid step: expected an array or a string")
    }
  }

  func syntaxError(_ message: String) -> HTTPError {
    var excerpt: [UInt8] = []
    step.encode(into: &excerpt) { JSON.escape($0.utf8.prefix(200), into: &$1) }
    let text = String(decoding: excerpt.prefix(200), as: UTF8.self)
    return HTTPError(
      .badRequest,
      "\(message) in \(text)",
      hint: "see Docs/reference/HTTP.md for the transaction syntax"
    )
  }

  mutating func next(_ name: String) throws(HTTPError) -> Argument {
    guard let argument = arguments.popFirst() else { throw syntaxError("missing \(name)") }
    return argument
  }

  /// Parses a key, prefix, or lock name.
  mutating func key(allowsEmpty: Bool) throws(HTTPError) -> [UInt8] {
    let key = try next("key").bytes
    guard allowsEmpty || !key.isEmpty else { throw syntaxError("key must not be empty") }
    guard key.count <= CommandLimits.keyByteCount else { throw syntaxError("key is too long") }
    return key
  }

  mutating func value() throws(HTTPError) -> [UInt8] {
    let value = try next("value").bytes
    guard value.count <= CommandLimits.valueByteCount else {
      throw syntaxError("value is too long")
    }
    return value
  }

  mutating func number() throws(HTTPError) -> UInt64 {
    guard let number = UInt64(digits: try next("number").bytes) else {
      throw syntaxError("invalid number")
    }
    return number
  }

  mutating func signedNumber() throws(HTTPError) -> Int64 {
    let argument = try next("number")
    guard argument.bytes.count <= 64, let number = JSON.string(argument.text).signed else {
      throw syntaxError("invalid number")
    }
    return number
  }

  mutating func relation() throws(HTTPError) -> Compare.Relation {
    switch try next("comparison operator").text {
    case "=": return .equal
    case "!=": return .notEqual
    case "<": return .less
    case "<=": return .lessOrEqual
    case ">": return .greater
    case ">=": return .greaterOrEqual
    default: throw syntaxError("invalid comparison operator (expected =, !=, <, <=, >, or >=)")
    }
  }

  func finish() throws(HTTPError) {
    guard arguments.isEmpty else { throw syntaxError("too many arguments") }
  }
}
