import RoostBase
import RoostPlatform
import RoostStore
import RoostWire
import Synchronization

/// A command that a node has applied, before it is decoded.
struct EncodedAppliedCommand: Sendable {
  let bytes: [UInt8]
  let context: MachineContext
  let reply: MachineReply
}

/// Records, times, and publishes the commands that a node applies to its state machine.
final class MachineMonitor: CommandObserver {
  typealias Stream = AsyncThrowingStream<EncodedAppliedCommand, any Error>

  private struct State {
    var startTime: UInt64 = 0
    var nextWarningTime: UInt64 = 0
    var subscribers: [Stream.Continuation] = []
  }

  /// The minimum number of nanoseconds between two warnings about slow commands.
  private static let warningInterval: UInt64 = 10_000_000_000

  let recorder: CommandRecorder
  private let log: (@Sendable (RoostLogLevel, String) -> Void)?
  private let electionTimeout: Duration
  private let state = Mutex(State())

  /// Opens the record of a locked data directory, and reports a command that was interrupted.
  init(_ configuration: NodeConfiguration, isLogNew: Bool) {
    log = configuration.log
    electionTimeout = configuration.timing.minElection
    recorder = CommandRecorder(in: configuration.dataDirectory, isLogNew: isLogNew, log: log)
    if let index = recorder.interrupted?.index { reportInterruption(at: index) }
  }

  private func reportInterruption(at index: LogIndex) {
    guard recorder.haltIndex != nil else {
      return report(
        .warning,
        """
        the previous process ended while applying a command in log entry \(index). Either it was \
        killed, or the state machine trapped. Trying the command again
        """
      )
    }
    report(
      .error,
      """
      halting before log entry \(index), because the process ended twice while applying the same \
      command. The state machine may trap, hang, or run out of memory on it. To recover, restart \
      this node with a build that can apply the command
      """
    )
  }

  /// Logs a message, or prints it if there is no handler, because it explains a crash.
  private func report(_ level: RoostLogLevel, _ message: String) {
    guard let log else { return Process.printError("roost: \(level.rawValue): \(message)") }
    log(level, message)
  }

  func willApply(at position: CommandPosition) {
    recorder.begin(position)
    state.withLock { $0.startTime = SystemClock.monotonicNanoseconds() }
  }

  func didApply(_ command: [UInt8], at context: MachineContext, reply: MachineReply) -> Int {
    let now = SystemClock.monotonicNanoseconds()
    recorder.finish(context.position)
    let (elapsed, warns) = state.withLock { state in
      if !state.subscribers.isEmpty {
        let applied = EncodedAppliedCommand(bytes: command, context: context, reply: reply)
        state.subscribers.removeAll { !Self.send(applied, to: $0) }
      }
      let elapsed = now - min(now, state.startTime)
      let warns = elapsed >= electionTimeout.wholeNanoseconds / 3 && now >= state.nextWarningTime
      if warns { state.nextWarningTime = now + Self.warningInterval }
      return (elapsed, warns)
    }
    if warns {
      log?(
        .warning,
        """
        slow apply: a command in log entry \(context.index) took \(elapsed / 1_000_000) ms. It \
        blocks the Raft thread, so \(electionTimeout.wholeNanoseconds / 1_000_000) ms or more can \
        cause an election
        """
      )
    }
    return Int(clamping: elapsed)
  }

  // MARK: Subscribers

  func subscribe(bufferLimit: Int) -> Stream {
    let (stream, subscriber) = Stream.makeStream(bufferingPolicy: .bufferingOldest(bufferLimit))
    state.withLock { $0.subscribers.append(subscriber) }
    return stream
  }

  /// Yields a command and returns whether the subscriber's stream is still open.
  private static func send(
    _ command: EncodedAppliedCommand,
    to subscriber: Stream.Continuation
  ) -> Bool {
    if case .enqueued = subscriber.yield(command) { return true }
    let reason = "missed commands from log entry \(command.context.index): the buffer is full"
    subscriber.finish(throwing: NodeError.missedCommands(reason))
    return false
  }

  /// Ends every subscriber's stream, with an error unless the node has stopped.
  func finishSubscribers(throwing error: NodeError?) {
    state.withLock { state in
      for subscriber in state.subscribers { subscriber.finish(throwing: error) }
      state.subscribers = []
    }
  }
}
