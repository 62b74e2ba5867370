import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import Synchronization

/// Implements `kvctl top`, the terminal version of the dashboard.
struct TopCommand {
  static let command = CLICommand(
    "top",
    summary: "Monitor the cluster live",
    help: """
      Shows throughput, latency, errors, problems, and recent events, updated four
      times per second. When piped, prints one frame. With -o json, prints the same
      object as 'kvctl status'. Set NO_COLOR to disable colors.

        q  quit     space  pause     arrows  scroll through history

      Exits with 5 if no node responds at startup.
      """,
    .remote(run)
  )

  /// The trace, which a background task updates while the main thread waits for keys.
  private final class SharedTrace: Sendable {
    let value: Mutex<ClusterTrace>

    init(_ trace: ClusterTrace) { value = Mutex(trace) }
  }

  private let shared: SharedTrace
  private var trace: ClusterTrace { shared.value.withLock { $0 } }
  /// The frozen trace and the time it was captured, while the display is paused.
  private var pausedState: (trace: ClusterTrace, at: UInt64)?
  private var cursorOffset: Int?
  private var isFinished = false

  private enum Key {
    static let interrupt: UInt8 = 3
    static let suspend: UInt8 = 26
    static let escape: UInt8 = 27
  }

  private static func run(_: inout Arguments, _ target: Target) async throws -> Report {
    try await target.run(reportsDelay: false) { cluster in
      let diagnosis = try await target.diagnose(cluster)
      let shared = SharedTrace(ClusterTrace(diagnosis, at: SystemClock.monotonicNanoseconds()))
      var top = TopCommand(shared: shared)
      var report = Report(diagnosis.json)
      guard Process.outputIsTerminal, !Output.format.isJSON else {
        report.lines = top.render(columns: 80, rows: .max)
        return report
      }
      let updates = Task { try await update(shared, from: cluster, target) }
      defer { updates.cancel() }
      report.lines = try top.runInteractively()
      return report
    }
  }

  private static func update(
    _ shared: SharedTrace,
    from cluster: ClusterClient,
    _ target: Target
  ) async throws {
    while true {
      try await Task.sleep(for: .nanoseconds(ClusterTrace.tickInterval))
      // The display reports an outage through the age of the trace.
      guard let diagnosis = try? await target.diagnose(cluster, within: .seconds(1)) else {
        continue
      }
      shared.value.withLock { $0.record(diagnosis, at: SystemClock.monotonicNanoseconds()) }
    }
  }

  /// Redraws until the user quits, and returns the last frame for the main screen.
  private mutating func runInteractively() throws(SystemError) -> [String] {
    let poller = try Poller()
    Terminal.enter()
    defer { Terminal.leave() }
    if Terminal.isInteractive { try poller.register(Terminal.keyDescriptor, token: 0) }
    while !isFinished {
      guard draw() else { return [] }
      guard poller.wait(atMost: ClusterTrace.tickInterval) > 0 else { continue }
      if let keys = Terminal.readKeys() { handleKeys(keys) } else { isFinished = true }
    }
    cursorOffset = nil
    let size = Terminal.size
    return render(columns: size.columns, rows: max(size.rows - 2, 1))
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
      if pausedState == nil {
        freeze()
      } else {
        pausedState = nil
        cursorOffset = nil
      }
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
      formatTime: { LocalTime.timeOfDay(ago: $0 + now - frameTime) }
    )
    renderer.showsUnicode = Process.supportsUTF8
    cursorOffset = cursorOffset.map { min($0, renderer.sparklineWidth - 1) }
    renderer.cursorOffset = cursorOffset
    let hasColors = Style.standardOutput.isEnabled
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
    text += keys.text(width: columns - 1, hasColors: Style.standardOutput.isEnabled) + "\u{1B}[J"
    return (try? Process.write(Array(text.utf8))) != nil
  }
}
