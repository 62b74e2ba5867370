import RoostReports
import RoostBase
import RoostWire

/// `POST /v1/txn`: several things at once, all of them in one revision, or none.
///
///     {"if": [["absent","done/7"]], "then": [["put","done/7","yes"]], "else": [["get","done/7"]]}
///
/// A step is a list of words, the same as `kvctl txn` takes. As a string its words are separated by spaces.
enum TransactionEndpoint {
  static func exchange(for call: HTTPCall) throws(HTTPError) -> any HTTPExchange {
    let transaction = try parse(call.body)
    // Base64 and short words can be longer as bytes of the protocol than they were as JSON.
    guard Operation.transaction(transaction).encoded().count < Request.byteLimit - 64 else {
      throw HTTPError(.contentTooLarge, "the transaction is over the limit of 1.5 MiB")
    }
    return UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.operation(.transaction(transaction)), as: try turn.identity())
    } answer: { (reply) throws(HTTPError) in
      guard case .transaction(let result) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: json(result))
    }
  }

  // MARK: What is asked

  static func parse(_ body: [UInt8]) throws(HTTPError) -> TransactionOperation {
    let value: JSON
    do throws(JSONError) {
      value = try JSON(decoding: body)
    } catch {
      throw HTTPError(
        .badRequest,
        "the body is no JSON: \(error.reason), at byte \(error.offset)"
      )
    }
    let names = ["if", "then", "else"]
    guard case .object(let members) = value, members.allSatisfy({ names.contains($0.name) }) else {
      throw HTTPError(.badRequest, "a transaction is an object of if, then and else")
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
    case .list(let steps) where steps.count <= CommandLimits.maxStepsPerTransaction: return steps
    case .list:
      throw HTTPError(
        .badRequest,
        "a transaction has at most \(CommandLimits.maxStepsPerTransaction) steps"
      )
    default: throw HTTPError(.badRequest, "\(name) is a list")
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
    var words = try TransactionStepParser(step)
    let subject = try words.next("what to compare").text
    let key = try words.key(allowsEmpty: subject == "count")
    let compare: Compare
    switch subject {
    case "exists": compare = Compare(.exists(key: key, true))
    case "absent": compare = Compare(.exists(key: key, false))
    case "held": compare = Compare(.lockHeld(Fence(lock: key, token: try words.number())))
    case "value":
      let relation = try words.relation()
      compare = Compare(.value(key: key, try words.value()), relation)
    default:
      let relation = try words.relation()
      let number = try words.number()
      switch subject {
      case "count": compare = Compare(.count(KeyRange(prefix: key), number), relation)
      case "version": compare = Compare(.version(key: key, number), relation)
      case "created": compare = Compare(.created(key: key, number), relation)
      case "modified": compare = Compare(.modified(key: key, number), relation)
      case "lease": compare = Compare(.lease(key: key, number), relation)
      default: throw words.failure("a transaction can't compare '\(subject)'")
      }
    }
    try words.finish()
    return compare
  }

  private static func operation(_ step: JSON) throws(HTTPError) -> Operation {
    var words = try TransactionStepParser(step)
    let action = try words.next("what to do").text
    let key = try words.key(allowsEmpty: action == "list" || action == "delprefix")
    let operation: Operation
    switch action {
    case "put": operation = .put(Put(key: key, value: try words.value()))
    case "del": operation = .delete(Delete(key: key))
    case "delprefix": operation = .deleteRange(DeleteRange(KeyRange(prefix: key)))
    case "get": operation = .get(Get(key: key))
    case "list": operation = .range(RangeQuery(KeyRange(prefix: key)))
    case "add": operation = .update(Update(key: key, .add(try words.signedNumber())))
    case "append": operation = .update(Update(key: key, .append(try words.value())))
    default: throw words.failure("a transaction can't do '\(action)'")
    }
    try words.finish()
    return operation
  }

  // MARK: What is answered

  static func json(_ result: TransactionReply) -> JSON {
    .members(
      ("succeeded", .flag(result.succeeded)),
      ("revision", .number(result.revision.rawValue)),
      ("results", .list(result.results.map(json)))
    )
  }

  private static func json(_ reply: Reply) -> JSON {
    switch reply {
    case .written(let written):
      .members(
        ("version", .number(written.version)),
        ("number", written.number.map { .number($0) })
      )
    case .deleted(let deleted): .members(("deleted", .number(deleted.count)))
    case .value(_, let found): found?.json ?? .null
    case .page(let page):
      .members(
        ("keys", .list(page.entries.map(\.json))),
        ("more", page.next == nil ? nil : .flag(true))
      )
    case .transaction(let inner): json(inner)
    default: .members()
    }
  }
}

/// The words of one step, taken one after another.
private struct TransactionStepParser {
  /// One word: text, or bytes that are none.
  struct Word {
    let bytes: [UInt8]
    var text: String { String(decoding: bytes, as: UTF8.self) }
  }

  private let step: JSON
  private var words: ArraySlice<Word>

  init(_ step: JSON) throws(HTTPError) {
    self.step = step
    switch step {
    case .text(let text):
      words = text.split(separator: " ").map { Word(bytes: Array($0.utf8)) }[...]
    case .list(let list):
      words = []
      for element in list {
        switch element {
        case .number(let text): words.append(Word(bytes: Array(text.utf8)))
        default:
          guard let bytes = element.bytes else {
            throw HTTPError(.badRequest, "a word is a string, a number or {\"base64\":\"...\"}")
          }
          words.append(Word(bytes: bytes))
        }
      }
    default: throw HTTPError(.badRequest, "a step is a list of words")
    }
  }

  func failure(_ error: String) -> HTTPError {
    let text = String(decoding: step.encoded().prefix(200), as: UTF8.self)
    return HTTPError(
      .badRequest,
      "\(error) in \(text)",
      hint: "Docs/reference/HTTP.md lists the words"
    )
  }

  mutating func next(_ name: String) throws(HTTPError) -> Word {
    guard let word = words.popFirst() else { throw failure("\(name) is missing") }
    return word
  }

  /// Takes a key, a prefix or the name of a lock.
  mutating func key(allowsEmpty: Bool) throws(HTTPError) -> [UInt8] {
    let key = try next("a key").bytes
    guard allowsEmpty || !key.isEmpty else { throw failure("key must not be empty") }
    guard key.count <= CommandLimits.keyByteCount else { throw failure("a key is too long") }
    return key
  }

  mutating func value() throws(HTTPError) -> [UInt8] {
    let value = try next("a value").bytes
    guard value.count <= CommandLimits.valueByteCount else { throw failure("a value is too long") }
    return value
  }

  mutating func number() throws(HTTPError) -> UInt64 {
    guard let number = UInt64(digits: try next("a number").bytes) else {
      throw failure("a word is not a number")
    }
    return number
  }

  mutating func signedNumber() throws(HTTPError) -> Int64 {
    guard let number = JSON.text(try next("a number").text).signed else {
      throw failure("a word is not a number")
    }
    return number
  }

  mutating func relation() throws(HTTPError) -> Compare.Relation {
    switch try next("= or another relation").text {
    case "=": return .equal
    case "!=": return .notEqual
    case "<": return .less
    case "<=": return .lessOrEqual
    case ">": return .greater
    case ">=": return .greaterOrEqual
    default: throw failure("a relation is one of = != < <= > >=")
    }
  }

  func finish() throws(HTTPError) {
    guard words.isEmpty else { throw failure("a word is too much") }
  }
}
