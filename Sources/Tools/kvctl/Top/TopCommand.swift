import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform

/// Implements `kvctl top`, the terminal version of the dashboard.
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
  /// The frozen trace and the time it was captured, while the display is paused.
  private var pausedState: (trace: ClusterTrace, at: UInt64)?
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
      configuration.endpoints.flatMap(Self.resolve),
      try configuration.tls?.certificates(),
      tokenFile: configuration.tokenFile,
      poller
    )
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    do {
      var top = try TopCommand(target.configuration)
      let code = try top.run()
      guard code == ExitCode.permissionDenied else { return code }
      // The native protocol explains the rejection.
      return await target.run { target.report(.unreachable(await $0.status().failures)) }
    } catch {
      Process.printError("error: \(error)")
      return ExitCode.failed
    }
  }

  /// Resolves a host name to its addresses.
  ///
  /// An unresolvable endpoint is returned unchanged so that it appears in the error message.
  private static func resolve(_ endpoint: String) -> [(address: String, host: String?)] {
    guard SocketAddress(endpoint) == nil, let name = HostName(endpoint),
      let addresses = try? name.addresses()
    else { return [(endpoint, nil)] }
    return addresses.map { ("\($0)", name.host) }
  }

  private mutating func run() throws(SystemError) -> Int32 {
    // The first status report has no rates, so wait for one that does.
    while trace.status["pace"] == nil {
      guard !reader.hasFailed else { return reportFailure() }
      processEvents(atMost: 20_000_000)
    }
    guard Process.outputIsTerminal else {
      write(render(columns: 80, rows: .max).map { $0 + "\n" }.joined())
      return ExitCode.success
    }
    try runInteractively()
    return ExitCode.success
  }

  private func reportFailure() -> Int32 {
    let isDenied = reader.failures.values.contains {
      $0.hasPrefix("HTTP/1.1 401") || $0.hasPrefix("HTTP/1.1 403")
    }
    if isDenied { return ExitCode.permissionDenied }
    Process.printError("error: no node responded (\(reader.addresses.count) tried)")
    for address in reader.addresses {
      Process.printError("  \(address)  \(reader.failures[address] ?? "")")
    }
    Process.printError("kvctl top requires a node that serves HTTP (see kvd --protocols)")
    Diagnostic.hint("check that kvd is running, or select other nodes with --endpoints")
    return ExitCode.unreachable
  }

  /// Redraws until the user quits, then prints the last frame to the main screen.
  private mutating func runInteractively() throws(SystemError) {
    Terminal.enter()
    defer { Terminal.leave() }
    if Terminal.isInteractive { try poller.register(Terminal.keyDescriptor, token: 0) }
    var nextDrawTime: UInt64 = 0
    while !isFinished {
      let now = SystemClock.monotonicNanoseconds()
      if now >= nextDrawTime {
        guard draw() else { return }
        nextDrawTime = now + ClusterTrace.tickInterval
      }
      if processEvents(atMost: nextDrawTime - min(nextDrawTime, now)) { nextDrawTime = 0 }
    }
    cursorOffset = nil
    let size = Terminal.size
    let lastFrame = render(columns: size.columns, rows: max(size.rows - 2, 1))
    Terminal.leave()
    write(lastFrame.map { $0 + "\n" }.joined())
  }

  /// Waits for cluster events or key presses and returns whether a redraw is needed.
  @discardableResult
  private mutating func processEvents(atMost nanoseconds: UInt64) -> Bool {
    let count = poller.wait(atMost: nanoseconds)
    var needsRedraw = false
    for index in 0..<count where poller[index].token == 0 {
      needsRedraw = true
      guard let keys = Terminal.readKeys() else {
        isFinished = true
        return true
      }
      handleKeys(keys)
    }
    let now = SystemClock.monotonicNanoseconds()
    for event in reader.advance(now: now) {
      needsRedraw = true
      switch event {
      case .history(let nodes): trace.record(past: nodes, at: now)
      case .status(let line):
        trace.record(line, at: now)
        reader.addAddresses((line["nodes"]?.elements ?? []).compactMap { $0["address"]?.string })
      }
    }
    return needsRedraw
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
      if pausedState == nil { freeze() } else { (pausedState, cursorOffset) = (nil, nil) }
    default:
      // A single read can contain several key presses.
      let quitKeys = [UInt8(ascii: "q"), UInt8(ascii: "Q"), Key.interrupt]
      isFinished = isFinished || keys.contains { quitKeys.contains($0) } || keys == [Key.escape]
    }
  }

  private mutating func freeze() {
    if pausedState == nil { pausedState = (trace, SystemClock.monotonicNanoseconds()) }
  }

  // MARK: Rendering

  private mutating func render(columns: Int, rows: Int) -> [String] {
    let now = SystemClock.monotonicNanoseconds()
    let frameTime = pausedState?.at ?? now
    var renderer = ClusterRenderer(
      trace: pausedState?.trace ?? trace,
      now: frameTime,
      columns: columns,
      formatTime: { SystemClock.timeOfDay(ago: $0 + now - frameTime) }
    )
    renderer.showsUnicode = Process.supportsUTF8
    cursorOffset = cursorOffset.map { min($0, renderer.sparklineWidth - 1) }
    renderer.cursorOffset = cursorOffset
    let hasColors = Terminal.showsColors
    return renderer.lines(atMost: rows).map { $0.text(width: columns, hasColors: hasColors) }
  }

  /// Redraws the screen, returning `false` if the terminal is no longer writable.
  private mutating func draw() -> Bool {
    let (columns, rows) = Terminal.size
    let lines = render(columns: columns, rows: max(rows - 1, 1))
    var text = "\u{1B}[H"
    for line in lines { text += line + "\u{1B}[K\r\n" }
    let pauseHint = pausedState == nil ? "space pause" : "space resume"
    let keys = StyledLine("q quit   \(pauseHint)   arrows scroll", .dim)
    text += keys.text(width: columns - 1, hasColors: Terminal.showsColors) + "\u{1B}[J"
    return write(text)
  }

  @discardableResult
  private func write(_ text: String) -> Bool { (try? Process.write(Array(text.utf8))) != nil }
}
