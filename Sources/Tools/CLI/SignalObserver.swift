import RoostCSystem
import RoostLibc
import RoostPlatform

/// An idle process that joins a child's process group and reports the signals that the group gets.
///
/// `waitpid` reveals neither a signal that the child catches nor a descendant that has stopped.
final class SignalObserver: Sendable {
  let id: Int32
  private let socket: Descriptor

  init() throws(SystemError) {
    let signals = [
      SIGINT, SIGQUIT, SIGWINCH, SIGTSTP, SIGTTIN, SIGTTOU, SharedTerminal.requestSignal,
    ]
    var id: Int32 = 0
    // SAFETY: The count matches the array's length, and a single `Int32` is written to `id`.
    let descriptor = unsafe roost_fork_observer(signals, Int32(signals.count), &id)
    guard descriptor >= 0 else { throw SystemError("start the signal observer") }
    self.id = id
    socket = Descriptor(adopting: descriptor)
  }

  /// A descriptor that is readable when ``receive()`` wouldn't block.
  var descriptor: Int32 { socket.rawValue }

  func join(group: Int32) { setpgid(id, group) }

  /// Reports a signal that may have reached only one member of the group.
  func report(_ signalNumber: Int32) { kill(id, signalNumber) }

  /// Makes the process exit once it has reported its pending signals.
  func finish() {
    shutdown(descriptor, Int32(SHUT_WR))
    kill(id, SIGCONT)
  }

  /// Waits for the next signal, or returns `nil` if the process has exited.
  func receive() -> (signal: Int32, sender: Int32)? {
    guard let report = NumberPipeReader.receive(from: descriptor) else {
      waitpid(id, nil, 0)
      return nil
    }
    return (Int32(truncatingIfNeeded: report), Int32(truncatingIfNeeded: report >> 32))
  }
}
