import RoostCLI
import RoostReports
import RoostBase
import RoostClient
import RoostPlatform

/// Implements `kvctl txn`: lines of words become a transaction.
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
      if a condition failed.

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
      } catch let error as ClientError where error.code == .conditionFailed {
        Diagnostic.note("\(error); nothing was changed")
        return ExitCode.no
      }
      if target.format.isJSON { Output.line(result.json) } else { printResult(result) }
      return result.succeeded ? ExitCode.success : ExitCode.no
    }
  }

  private static func readLines() throws(UsageError) -> [[UInt8]] {
    let input: [UInt8]?
    do throws(SystemError) { input = try Process.readInput(limit: 3 << 19) } catch {
      throw UsageError("\(error); nothing was sent")
    }
    guard let input else {
      throw UsageError("a transaction is over the limit of 1.5 MiB; nothing was sent")
    }
    return input.split(separator: UInt8(ascii: "\n")).map { Array($0) }
  }

  private static func printResult(_ result: TransactionResult) {
    Output.line("\(result.succeeded ? "then" : "else")\trevision \(result.revision)")
    for step in result.steps {
      switch step {
      case .written(let written):
        Output.line("written\t" + (written.number.map { "\($0)" } ?? "version \(written.version)"))
      case .removed(let removed): Output.line("removed\t\(removed.count)")
      case .value(let found):
        Output.line(found.map { "value\t\(Escaping.field($0.value))" } ?? "none")
      case .page(let page):
        Output.line("list\t\(page.values.count)")
        for value in page.values {
          Output.line("\(Escaping.field(value.key.bytes))\t\(Escaping.field(value.value))")
        }
      case .transaction(let inner): printResult(inner)
      }
    }
  }

  // MARK: Lines

  static func parse(_ lines: [[UInt8]]) throws(UsageError) -> TransactionRequest {
    var request = TransactionRequest()
    var isEmpty = true
    for line in lines {
      var words = try Tokenizer(line)
      guard let first = words.takeText(), !first.hasPrefix("#") else { continue }
      isEmpty = false
      switch first {
      case "if": request.require(try check(&words))
      case "then": try add(&words, to: &request)
      case "else":
        var other = TransactionRequest()
        try add(&words, to: &other)
        var failure: UsageError?
        var again = try Tokenizer(line)
        _ = again.takeText()
        request.otherwise { alternative in
          do throws(UsageError) { try add(&again, to: &alternative) } catch { failure = error }
        }
        if let failure { throw failure }
      default:
        throw UsageError(
          "a line begins with if, then or else, not '\(first)'",
          hint: "kvctl help txn"
        )
      }
    }
    guard !isEmpty else { throw UsageError("txn needs a line", hint: "kvctl help txn") }
    return request
  }

  private static func check(
    _ words: inout Tokenizer
  ) throws(UsageError) -> TransactionRequest.Check {
    let subject = try words.next("what to compare")
    let key = Key(bytes: try words.nextBytes("a key"))
    let check: TransactionRequest.Check
    switch subject {
    case "exists": check = .exists(key)
    case "absent": check = .absent(key)
    case "held":
      check = .held(Grant(lock: key, token: try words.number("a token")))
    case "value":
      check = .value(key, try words.relation(), try words.nextBytes("a value"))
    case "count":
      check = .count(
        .prefix(key),
        try words.relation(),
        Int(clamping: try words.number("a number"))
      )
    case "version": check = .version(key, try words.relation(), try words.number("a number"))
    case "created": check = .created(key, try words.relation(), try words.number("a number"))
    case "modified": check = .modified(key, try words.relation(), try words.number("a number"))
    case "lease": check = .lease(key, try words.relation(), try words.number("a number"))
    default: throw UsageError("txn can't compare '\(subject)'", hint: "kvctl help txn")
    }
    try words.finish()
    return check
  }

  private static func add(
    _ words: inout Tokenizer,
    to request: inout TransactionRequest
  ) throws(UsageError) {
    let action = try words.next("what to do")
    let key = Key(bytes: try words.nextBytes("a key"))
    switch action {
    case "put": request.put(key, try words.nextBytes("a value"))
    case "del": request.remove(key)
    case "delprefix": request.removeAll(.prefix(key))
    case "get": request.get(key)
    case "list": request.list(.prefix(key))
    case "add":
      let text = try words.next("a number")
      guard let number = Int(text) else { throw UsageError("'\(text)' is not a number") }
      request.add(number, to: key)
    case "append": request.append(try words.nextBytes("a text"), to: key)
    default: throw UsageError("txn can't do '\(action)'", hint: "kvctl help txn")
    }
    try words.finish()
  }

  /// The words of a line, to the byte.
  private struct Tokenizer {
    private let line: [UInt8]
    private var words: [[UInt8]] = []

    private static let escapes: [UInt8: UInt8] = [
      UInt8(ascii: "n"): 10, UInt8(ascii: "t"): 9, UInt8(ascii: "r"): 13, UInt8(ascii: "0"): 0,
    ]

    init(_ line: [UInt8]) throws(UsageError) {
      self.line = line
      var word: [UInt8]?
      var isQuoted = false
      var rest = line[...]
      while let byte = rest.popFirst() {
        switch byte {
        case UInt8(ascii: "\\") where isQuoted:
          guard let next = rest.popFirst() else { break }
          if next == UInt8(ascii: "x"), let byte = Self.hexadecimal(rest.prefix(2)) {
            rest = rest.dropFirst(2)
            word = (word ?? []) + [byte]
          } else {
            word = (word ?? []) + [Self.escapes[next] ?? next]
          }
        case UInt8(ascii: "\""):
          isQuoted.toggle()
          word = word ?? []
        case 9 where !isQuoted, 13 where !isQuoted, 32 where !isQuoted:
          if let word { words.append(word) }
          word = nil
        default: word = (word ?? []) + [byte]
        }
      }
      guard !isQuoted else { throw UsageError("a quote is not closed in: \(text)") }
      if let word { words.append(word) }
    }

    private static func hexadecimal(_ digits: ArraySlice<UInt8>) -> UInt8? {
      digits.count == 2 ? UInt8(String(decoding: digits, as: UTF8.self), radix: 16) : nil
    }

    private var text: String { Escaping.printable(line) }

    mutating func takeText() -> String? {
      words.isEmpty ? nil : String(decoding: words.removeFirst(), as: UTF8.self)
    }

    mutating func nextBytes(_ name: String) throws(UsageError) -> [UInt8] {
      guard !words.isEmpty else {
        throw UsageError("\(name) is missing in: \(text)", hint: "kvctl help txn")
      }
      return words.removeFirst()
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
      let text = try next("= or another relation")
      guard let relation = relations[text] else {
        throw UsageError("'\(text)' is none of = != < <= > >=")
      }
      return relation
    }

    func finish() throws(UsageError) {
      if let word = words.first {
        throw UsageError("'\(Escaping.printable(word))' is too much in: \(text)")
      }
    }
  }
}

extension TransactionResult {
  /// As the HTTP API answers it.
  var json: JSON {
    .members(
      ("succeeded", .flag(succeeded)),
      ("revision", .number(revision)),
      ("results", .list(steps.map(\.json)))
    )
  }
}

extension TransactionResult.Step {
  fileprivate var json: JSON {
    switch self {
    case .written(let written):
      .members(
        ("version", .number(written.version)),
        ("number", written.number.map { .number($0) })
      )
    case .removed(let removed): .members(("deleted", .number(removed.count)))
    case .value(let found): found?.wire.json ?? .null
    case .page(let page):
      .members(
        ("keys", .list(page.values.map(\.wire.json))),
        ("more", page.next == nil ? nil : .flag(true))
      )
    case .transaction(let inner): inner.json
    }
  }
}
