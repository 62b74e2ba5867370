import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform

/// Implements `kvctl top`: the page in a terminal.
struct TopCommand {
  static let command = CLICommand(
    name: "top",
    summary: "Monitor the cluster live",
    help: """
      usage: kvctl top

      Shows write throughput, latency, fault tolerance, and recent events, updated
      four times per second. When piped, prints one frame. Set NO_COLOR to disable
      colors.

        q  quit     space  pause     arrows  scroll through history

      Requires a node that serves HTTP (see 'kvd --protocols'), and fails over between
      nodes. Exits with 5 if none responds at startup.
      """,
    run: run
  )

  private let poller: Poller
  private let reader: LiveReader
  private var trace = ClusterTrace()
  /// What is shown instead of the present, and since when.
  private var held: (trace: ClusterTrace, at: UInt64)?
  private var cursorOffset: Int?
  private var isFinished = false

  private enum Key {
    static let interrupt: UInt8 = 3
    static let suspend: UInt8 = 26
    static let escape: UInt8 = 27
  }

  private init(_ configuration: ClientConfiguration) throws {
    poller = try Poller()
    reader = LiveReader(
      configuration.endpoints.flatMap(Self.numeric),
      try configuration.tls?.certificates(),
      poller
    )
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    do {
      var top = try TopCommand(target.configuration)
      return try top.run()
    } catch {
      Process.printError("error: \(error)")
      return ExitCode.failed
    }
  }

  /// A name as its addresses; what is neither stays, so that the complaint names it.
  private static func numeric(_ endpoint: String) -> [(address: String, host: String?)] {
    guard SocketAddress(endpoint) == nil, let name = HostName(endpoint),
      let found = try? name.addresses()
    else { return [(endpoint, nil)] }
    return found.map { ("\($0)", name.host) }
  }

  private mutating func run() throws(SystemError) -> Int32 {
    // The first line knows no rates yet.
    while trace.status["pace"] == nil {
      guard !reader.hasFailed else { return reportFailure() }
      listen(atMost: 20_000_000)
    }
    guard Process.outputIsTerminal else {
      write(render(columns: 80, rows: .max).map { $0 + "\n" }.joined())
      return ExitCode.success
    }
    try watch()
    return ExitCode.success
  }

  private func reportFailure() -> Int32 {
    Process.printError("error: no node answered (\(reader.addresses.count) tried)")
    for address in reader.addresses {
      Process.printError("  \(address)  \(reader.failures[address] ?? "")")
    }
    Process.printError("kvctl top requires a node that serves HTTP (see kvd --protocols)")
    Process.printError(
      "hint: start a local cluster with ./cluster.sh start, or name others with --endpoints"
    )
    return ExitCode.unreachable
  }

  /// Draws until somebody has seen enough; then the last picture stays.
  private mutating func watch() throws(SystemError) {
    Terminal.enter()
    defer { Terminal.leave() }
    if Terminal.isInteractive { try poller.register(Terminal.keyDescriptor, token: 0) }
    var drawAt: UInt64 = 0
    while !isFinished {
      let now = SystemClock.monotonicNanoseconds()
      if now >= drawAt {
        guard draw() else { return }
        drawAt = now + ClusterTrace.step
      }
      if listen(atMost: drawAt - min(drawAt, now)) { drawAt = 0 }
    }
    cursorOffset = nil
    let size = Terminal.size
    let last = render(columns: size.columns, rows: max(size.rows - 2, 1))
    Terminal.leave()
    write(last.map { $0 + "\n" }.joined())
  }

  /// Waits for news and keys; answers whether there is something new to show.
  @discardableResult
  private mutating func listen(atMost nanoseconds: UInt64) -> Bool {
    let count = poller.wait(atMost: nanoseconds)
    var isNew = false
    for place in 0..<count where poller[place].token == 0 {
      isNew = true
      guard let keys = Terminal.readKeys() else {
        isFinished = true
        return true
      }
      handleKeys(keys)
    }
    let now = SystemClock.monotonicNanoseconds()
    for event in reader.advance(now: now) {
      isNew = true
      switch event {
      case .past(let nodes): trace.record(past: nodes, at: now)
      case .status(let line):
        trace.record(line, at: now)
        reader.addAddresses((line["nodes"]?.elements ?? []).compactMap { $0["address"]?.string })
      }
    }
    return isNew
  }

  private mutating func handleKeys(_ keys: [UInt8]) {
    switch keys {
    case [Key.escape, UInt8(ascii: "["), UInt8(ascii: "D")],
      [Key.escape, UInt8(ascii: "O"), UInt8(ascii: "D")]:
      freeze()
      cursorOffset = (cursorOffset ?? -1) + 1
    case [Key.escape, UInt8(ascii: "["), UInt8(ascii: "C")],
      [Key.escape, UInt8(ascii: "O"), UInt8(ascii: "C")]:
      cursorOffset = cursorOffset.flatMap { $0 > 0 ? $0 - 1 : nil }
    case [Key.suspend]: Terminal.suspend()
    case [UInt8(ascii: " ")]:
      if held == nil { freeze() } else { (held, cursorOffset) = (nil, nil) }
    default:
      // Keys that were typed fast come together.
      let ends = [UInt8(ascii: "q"), UInt8(ascii: "Q"), Key.interrupt]
      isFinished = isFinished || keys.contains { ends.contains($0) } || keys == [Key.escape]
    }
  }

  private mutating func freeze() {
    if held == nil { held = (trace, SystemClock.monotonicNanoseconds()) }
  }

  // MARK: Pictures

  private mutating func render(columns: Int, rows: Int) -> [String] {
    let now = SystemClock.monotonicNanoseconds()
    let at = held?.at ?? now
    var picture = ClusterRenderer(
      trace: held?.trace ?? trace,
      now: at,
      columns: columns,
      clock: { SystemClock.timeOfDay(ago: $0 + now - at) }
    )
    picture.showsUnicode = Process.supportsUTF8
    cursorOffset = cursorOffset.map { min($0, picture.stripWidth - 1) }
    picture.cursorOffset = cursorOffset
    let hasColors = Terminal.showsColors
    return picture.lines(atMost: rows).map { $0.text(width: columns, hasColors: hasColors) }
  }

  /// Draws over what was there; false if there is no terminal any more.
  private mutating func draw() -> Bool {
    let (columns, rows) = Terminal.size
    let lines = render(columns: columns, rows: max(rows - 1, 1))
    var text = "\u{1B}[H"
    for line in lines { text += line + "\u{1B}[K\r\n" }
    let space = held == nil ? "space hold" : "space go on"
    let keys = StyledLine("q quit   \(space)   arrows look back", .dim)
    text += keys.text(width: columns - 1, hasColors: Terminal.showsColors) + "\u{1B}[J"
    return write(text)
  }

  @discardableResult
  private func write(_ text: String) -> Bool { (try? Process.write(Array(text.utf8))) != nil }
}
