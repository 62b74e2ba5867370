import RoostCLI
import RoostReports
import RoostBase
import RoostClient
import RoostPlatform

/// Implements `kvctl txn`, which parses and runs a transaction.
enum TransactionCommand {
  static let command = CLICommand(
    name: "txn",
    summary: "Run an atomic transaction",
    help: """
      usage: kvctl txn [LINE ...]

      Runs a transaction in one revision. Each argument is one line. Without
      arguments, reads lines from standard input, where # starts a comment. Quoted
      words may contain spaces and the escapes \\n, \\t, \\xFF, \\", and \\\\.

        if exists KEY            if absent KEY           if held LOCK TOKEN
        if value KEY OP VALUE    if count PREFIX OP N
        if version|created|modified|lease KEY OP N       OP: = != < <= > >=
        then put KEY VALUE       then get KEY            then list PREFIX
        then del KEY             then delprefix PREFIX
        then add KEY N           then append KEY TEXT
        else ...                 same operations, run if any condition fails

      Prints the branch taken, the revision, and one line per operation. Exits with 4
      if a condition failed. A transaction can have 10,000 conditions and 10,000
      operations in each branch.

        kvctl txn 'if exists a' 'then put b x' 'then del a' 'else put missing a'
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    var lines: [[UInt8]] = []
    while let line = arguments.nextIfAny() { lines.append(line) }
    try arguments.finish()
    if lines.isEmpty { lines = try readLines() }
    let request = try parse(lines)
    return await target.run { (cluster) async throws in
      let result: TransactionResult
      do {
        result = try await cluster.perform(request)
      } catch let error as RoostError where error.code == .conditionFailed {
        Diagnostic.note("\(error); nothing was changed")
        return ExitCode.checkFailed
      }
      if target.format.isJSON { Output.line(result.json) } else { printResult(result) }
      return result.succeeded ? ExitCode.success : ExitCode.checkFailed
    }
  }

  private static func readLines() throws(UsageError) -> [[UInt8]] {
    let input: [UInt8]?
    do throws(SystemError) { input = try Process.readInput(limit: 4 << 20) } catch {
      throw UsageError("\(error); nothing was sent")
    }
    guard let input else {
      throw UsageError("input exceeds the limit of 4 MiB; nothing was sent")
    }
    return input.split(separator: UInt8(ascii: "\n")).map { Array($0) }
  }

  private static func printResult(_ result: TransactionResult) {
    Output.line("\(result.succeeded ? "then" : "else")\trevision \(result.revision)")
    for step in result.steps {
      switch step {
      case .written(let writeResult):
        Output.line(
          "written\t" + (writeResult.number.map { "\($0)" } ?? "version \(writeResult.version)")
        )
      case .removed(let removal): Output.line("removed\t\(removal.count)")
      case .value(let entry):
        Output.line(entry.map { "value\t\(Escaping.field($0.value))" } ?? "none")
      case .page(let page):
        Output.line("list\t\(page.values.count)")
        for value in page.values {
          Output.line("\(Escaping.field(value.key.bytes))\t\(Escaping.field(value.value))")
        }
      case .transaction(let inner): printResult(inner)
      }
    }
  }

  // MARK: Parsing

  static func parse(_ lines: [[UInt8]]) throws(UsageError) -> TransactionRequest {
    var request = TransactionRequest()
    var isEmpty = true
    for line in lines {
      var tokens = try Tokenizer(line)
      guard let first = tokens.takeText(), !first.hasPrefix("#") else { continue }
      isEmpty = false
      switch first {
      case "if": request.require(try parseCondition(&tokens))
      case "then": try parseOperation(&tokens, to: &request)
      case "else":
        var scratchRequest = TransactionRequest()
        try parseOperation(&tokens, to: &scratchRequest)
        var failure: UsageError?
        var elseTokens = try Tokenizer(line)
        _ = elseTokens.takeText()
        request.otherwise { alternative in
          do throws(UsageError) { try parseOperation(&elseTokens, to: &alternative) } catch {
            failure = error
          }
        }
        if let failure { throw failure }
      default:
        throw UsageError(
          "expected 'if', 'then', or 'else' at start of line, got '\(first)'",
          hint: "kvctl help txn"
        )
      }
    }
    guard !isEmpty else { throw UsageError("transaction is empty", hint: "kvctl help txn") }
    return request
  }

  private static func parseCondition(
    _ tokens: inout Tokenizer
  ) throws(UsageError) -> TransactionRequest.Check {
    let subject = try tokens.next("condition")
    let key = Key(bytes: try tokens.nextBytes("key"))
    let check: TransactionRequest.Check
    switch subject {
    case "exists": check = .exists(key)
    case "absent": check = .absent(key)
    case "held":
      check = .held(Grant(lock: key, token: FencingToken(try tokens.number("fencing token"))))
    case "value":
      check = .value(key, try tokens.relation(), try tokens.nextBytes("value"))
    case "count":
      check = .count(
        .prefix(key),
        try tokens.relation(),
        Int(clamping: try tokens.number("number"))
      )
    case "version": check = .version(key, try tokens.relation(), try tokens.number("number"))
    case "created":
      check = .created(key, try tokens.relation(), StoreRevision(try tokens.number("number")))
    case "modified":
      check = .modified(key, try tokens.relation(), StoreRevision(try tokens.number("number")))
    case "lease": check = .lease(key, try tokens.relation(), LeaseID(try tokens.number("number")))
    default: throw UsageError("unknown condition '\(subject)'", hint: "kvctl help txn")
    }
    try tokens.finish()
    return check
  }

  private static func parseOperation(
    _ tokens: inout Tokenizer,
    to request: inout TransactionRequest
  ) throws(UsageError) {
    let action = try tokens.next("operation")
    let key = Key(bytes: try tokens.nextBytes("key"))
    switch action {
    case "put": request.put(key, try tokens.nextBytes("value"))
    case "del": request.remove(key)
    case "delprefix": request.removeAll(.prefix(key))
    case "get": request.get(key)
    case "list": request.list(.prefix(key))
    case "add":
      let text = try tokens.next("number")
      guard let number = Int(text) else { throw UsageError("'\(text)' is not a number") }
      request.add(number, to: key)
    case "append": request.append(try tokens.nextBytes("text"), to: key)
    default: throw UsageError("unknown operation '\(action)'", hint: "kvctl help txn")
    }
    try tokens.finish()
  }

  /// Splits a line into byte-string tokens, handling quotes and escapes.
  private struct Tokenizer {
    private let line: [UInt8]
    private var tokens: [[UInt8]] = []

    private static let escapes: [UInt8: UInt8] = [
      UInt8(ascii: "n"): 10, UInt8(ascii: "t"): 9, UInt8(ascii: "r"): 13, UInt8(ascii: "0"): 0,
    ]

    init(_ line: [UInt8]) throws(UsageError) {
      self.line = line
      var token: [UInt8]?
      var isQuoted = false
      var remaining = line[...]
      while let byte = remaining.popFirst() {
        switch byte {
        case UInt8(ascii: "\\") where isQuoted:
          guard let next = remaining.popFirst() else { break }
          if next == UInt8(ascii: "x"), let byte = Self.hexadecimal(remaining.prefix(2)) {
            remaining = remaining.dropFirst(2)
            token = (token ?? []) + [byte]
          } else {
            token = (token ?? []) + [Self.escapes[next] ?? next]
          }
        case UInt8(ascii: "\""):
          isQuoted.toggle()
          token = token ?? []
        case 9 where !isQuoted, 13 where !isQuoted, 32 where !isQuoted:
          if let token { tokens.append(token) }
          token = nil
        default: token = (token ?? []) + [byte]
        }
      }
      guard !isQuoted else { throw UsageError("unterminated quote in: \(text)") }
      if let token { tokens.append(token) }
    }

    private static func hexadecimal(_ digits: ArraySlice<UInt8>) -> UInt8? {
      digits.count == 2 ? UInt8(String(decoding: digits, as: UTF8.self), radix: 16) : nil
    }

    private var text: String { Escaping.printable(line) }

    mutating func takeText() -> String? {
      tokens.isEmpty ? nil : String(decoding: tokens.removeFirst(), as: UTF8.self)
    }

    mutating func nextBytes(_ name: String) throws(UsageError) -> [UInt8] {
      guard !tokens.isEmpty else {
        throw UsageError("missing \(name) in: \(text)", hint: "kvctl help txn")
      }
      return tokens.removeFirst()
    }

    mutating func next(_ name: String) throws(UsageError) -> String {
      String(decoding: try nextBytes(name), as: UTF8.self)
    }

    mutating func number(_ name: String) throws(UsageError) -> UInt64 {
      let text = try next(name)
      guard let number = UInt64(text) else { throw UsageError("'\(text)' is not a number") }
      return number
    }

    mutating func relation() throws(UsageError) -> Relation {
      let relations: [String: Relation] = [
        "=": .equal, "!=": .notEqual, "<": .less, "<=": .lessOrEqual, ">": .greater,
        ">=": .greaterOrEqual,
      ]
      let text = try next("comparison operator")
      guard let relation = relations[text] else {
        throw UsageError("invalid operator '\(text)': expected one of = != < <= > >=")
      }
      return relation
    }

    func finish() throws(UsageError) {
      if let token = tokens.first {
        throw UsageError("unexpected argument '\(Escaping.printable(token))' in: \(text)")
      }
    }
  }
}

extension TransactionResult {
  /// The result in the JSON format of the HTTP API.
  var json: JSON {
    .members(
      ("succeeded", .bool(succeeded)),
      ("revision", .number(revision.rawValue)),
      ("results", .array(steps.map(\.json)))
    )
  }
}

extension TransactionResult.Step {
  fileprivate var json: JSON {
    switch self {
    case .written(let writeResult):
      .members(
        ("version", .number(writeResult.version)),
        ("number", writeResult.number.map { .number($0) })
      )
    case .removed(let removal): .members(("deleted", .number(removal.count)))
    case .value(let entry): entry?.wire.json ?? .null
    case .page(let page):
      .members(
        ("keys", .array(page.values.map(\.wire.json))),
        ("more", page.next == nil ? nil : .bool(true))
      )
    case .transaction(let inner): inner.json
    }
  }
}
