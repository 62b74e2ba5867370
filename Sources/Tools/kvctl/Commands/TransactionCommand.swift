import RoostCLI
import RoostReports
import RoostBase
import RoostClient
import RoostPlatform

/// Implements `kvctl txn`, which parses and runs a transaction.
enum TransactionCommand {
  static let command = CLICommand(
    "txn [LINE...]",
    summary: "Run an atomic transaction",
    help: """
      Runs a transaction in one revision. Each argument is one line. Without
      arguments, reads lines from standard input, where # starts a comment. Quoted
      words may contain spaces and the escapes \\n, \\t, \\xFF, \\", and \\\\.

        if present KEY           if absent KEY           if lock LOCK FENCE
        if value KEY OP VALUE    if count PREFIX OP N    OP: = != < <= > >=
        if version|revision|create-revision|lease KEY OP N
        then put KEY VALUE [--ttl DURATION | --lease ID | --keep-ttl]
        then get [-r] KEY        then rm [-r] KEY
        then incr KEY [N]        then append KEY TEXT
        else ...                 same operations, run if any condition fails

      Prints the branch taken, the revision, and one line per operation. Exits with 4
      if a condition failed. A transaction can have 10,000 conditions and 10,000
      operations in each branch.

        kvctl txn 'if present a' 'then put b x --ttl 1m' 'then rm a' 'else get b'
      """,
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    var lines: [[UInt8]] = []
    while let line = arguments.nextIfAny() { lines.append(line) }
    let request = try parse(lines.isEmpty ? readLines() : lines)
    let result = try await target.run { try await $0.perform(request) }
    var report = Report(result.json)
    report.lines = describe(result)
    if !result.succeeded { report.exitCode = ExitCode.checkFailed }
    return report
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

  private static func describe(_ result: TransactionResult) -> [String] {
    ["\(result.succeeded ? "then" : "else")\trevision \(result.revision)"]
      + result.steps.flatMap { step -> [String] in
        switch step {
        case .written(let write):
          ["written\t" + (write.number.map { "\($0)" } ?? "version \(write.version)")]
        case .removed(let removal): ["removed\t\(removal.count)"]
        case .value(let entry): [entry.map { "value\t\(Escaping.field($0.value))" } ?? "none"]
        case .page(let page):
          ["list\t\(page.values.count)"]
            + page.values.map { "\(Escaping.field($0.key.bytes))\t\(Escaping.field($0.value))" }
        case .transaction(let inner): describe(inner)
        }
      }
  }

  // MARK: Parsing

  /// The words that other tools use, and their equivalents.
  private static let equivalents = [
    "exists": "present", "held": "lock", "modified": "revision", "mod": "revision",
    "created": "create-revision", "set": "put", "del": "rm", "delete": "rm", "delprefix": "rm -r",
    "list": "get -r", "add": "incr",
  ]

  static func parse(_ lines: [[UInt8]]) throws(UsageError) -> TransactionRequest {
    var request = TransactionRequest()
    var alternative = TransactionRequest()
    var isEmpty = true
    for line in lines where line.first(where: { $0 > 32 }) != UInt8(ascii: "#") {
      let tokens = try tokenize(line)
      guard let keyword = tokens.first else { continue }
      isEmpty = false
      do throws(UsageError) {
        let name = String(decoding: tokens.dropFirst().first ?? [], as: UTF8.self)
        let rest = Array(tokens.dropFirst(2))
        switch String(decoding: keyword, as: UTF8.self) {
        case "if": request.require(try parseCondition(name, rest))
        case "then": try parseOperation(name, rest, to: &request)
        case "else": try parseOperation(name, rest, to: &alternative)
        default: throw UsageError("expected 'if', 'then', or 'else' at start of line")
        }
      } catch {
        throw UsageError("\(Escaping.printable(line)): \(error.message)", hint: "kvctl help txn")
      }
    }
    guard !isEmpty else { throw UsageError("transaction is empty", hint: "kvctl help txn") }
    request.otherwise { $0 = alternative }
    return request
  }

  private static func unknown(_ kind: String, _ name: String) -> UsageError {
    let suggestion = equivalents[name].map { "; did you mean '\($0)'?" } ?? ""
    return UsageError("unknown \(kind) '\(name)'\(suggestion)")
  }

  private static func parseCondition(
    _ subject: String,
    _ tokens: [[UInt8]]
  ) throws(UsageError) -> TransactionRequest.Check {
    // Conditions have no options, so their arguments may start with a dash.
    var words = Arguments(bytes: [Array("--".utf8)] + tokens, options: [])
    let key = Key(bytes: try words.nextBytes("KEY"))
    func number() throws(UsageError) -> UInt64 { try words.nextNumber("N") }
    func relation() throws(UsageError) -> TransactionRequest.Relation {
      switch try words.nextValue("OP").choice(of: ["=", "!=", "<", "<=", ">", ">="]) {
      case "=": .equal
      case "!=": .notEqual
      case "<": .less
      case "<=": .lessOrEqual
      case ">": .greater
      default: .greaterOrEqual
      }
    }
    let check: TransactionRequest.Check =
      switch subject {
      case "present": .exists(key)
      case "absent": .absent(key)
      case "lock": .held(Grant(lock: key, token: FencingToken(try words.nextNumber("FENCE"))))
      case "value": try .value(key, relation(), words.nextBytes("VALUE"))
      case "count": try .count(.prefix(key), relation(), Int(clamping: number()))
      case "version": try .version(key, relation(), number())
      case "create-revision": try .created(key, relation(), StoreRevision(number()))
      case "revision": try .modified(key, relation(), StoreRevision(number()))
      case "lease": try .lease(key, relation(), LeaseID(number()))
      default: throw unknown("condition", subject)
      }
    try words.finish()
    return check
  }

  private static func parseOperation(
    _ verb: String,
    _ tokens: [[UInt8]],
    to request: inout TransactionRequest
  ) throws(UsageError) {
    var words = Arguments(bytes: tokens, options: [.prefix] + WriteFlags.expirationOptions)
    try words.validate()
    let key = Key(bytes: try words.nextBytes("KEY"))
    switch verb {
    case "put":
      try request.put(key, words.nextBytes("VALUE"), expiration: WriteFlags.expiration(&words))
    case "rm":
      if words.flag("prefix") { request.removeAll(.prefix(key)) } else { request.remove(key) }
    case "get": if words.flag("prefix") { request.list(.prefix(key)) } else { request.get(key) }
    case "incr": request.add(try KeyCommands.amount(&words), to: key)
    case "append": request.append(try words.nextBytes("TEXT"), to: key)
    default: throw unknown("operation", verb)
    }
    try words.finish()
  }

  private static let escapes: [UInt8: UInt8] = [
    UInt8(ascii: "n"): 10, UInt8(ascii: "t"): 9, UInt8(ascii: "r"): 13, UInt8(ascii: "0"): 0,
  ]

  /// Splits a line into words, handling quotes and escapes.
  private static func tokenize(_ line: [UInt8]) throws(UsageError) -> [[UInt8]] {
    var tokens: [[UInt8]] = []
    var token: [UInt8]?
    var isQuoted = false
    var remaining = line[...]
    while let byte = remaining.popFirst() {
      switch byte {
      case UInt8(ascii: "\\") where isQuoted:
        guard let next = remaining.popFirst() else { break }
        let digits = String(decoding: remaining.prefix(2), as: UTF8.self)
        if next == UInt8(ascii: "x"), digits.count == 2, let byte = UInt8(digits, radix: 16) {
          remaining = remaining.dropFirst(2)
          token?.append(byte)
        } else {
          token?.append(escapes[next] ?? next)
        }
      case UInt8(ascii: "\""):
        isQuoted.toggle()
        token = token ?? []
      case 9 where !isQuoted, 13 where !isQuoted, 32 where !isQuoted:
        if let token { tokens.append(token) }
        token = nil
      default: if token == nil { token = [byte] } else { token?.append(byte) }
      }
    }
    guard !isQuoted else { throw UsageError("unterminated quote in: \(Escaping.printable(line))") }
    return tokens + (token.map { [$0] } ?? [])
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
    case .removed(let removal): .members(("deletedCount", .number(removal.count)))
    case .value(let entry): .members(("entry", entry?.wire.json))
    case .page(let page):
      .members(
        ("keys", .array(page.values.map(\.wire.json))),
        ("more", page.next == nil ? nil : .bool(true))
      )
    case .transaction(let inner): inner.json
    }
  }
}
