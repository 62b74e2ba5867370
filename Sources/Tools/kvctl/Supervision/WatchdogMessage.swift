import RoostCLI
import RoostClient

/// A message from kvctl to its ``Watchdog``, which travels through a pipe as one integer.
enum WatchdogMessage {
  case lockLost(LockLoss)
  /// The terminal has closed.
  case hangUp
  /// A signal that asks the command's whole process group to exit.
  case terminate(signal: Int32)
  /// A signal for the command's own process, such as a request to reload.
  case relay(signal: Int32)
  /// A signal that the terminal has sent to kvctl's process group.
  case terminal(signal: Int32)
  /// The monotonic time, in nanoseconds, until which the lock is guaranteed to be held.
  case deadline(UInt64)

  /// The message for the signal that has asked kvctl to exit.
  static var termination: WatchdogMessage {
    guard let signal = Signals.termination, !SignalRelay.didHangUp else { return .hangUp }
    return .terminate(signal: signal)
  }

  static func signal(_ number: Int32, isFromTerminal: Bool) -> WatchdogMessage {
    isFromTerminal ? .terminal(signal: number) : .relay(signal: number)
  }

  /// Reads the next message, or returns `nil` if kvctl has exited.
  static func receive(from descriptor: Int32) -> WatchdogMessage? {
    NumberPipeReader.receive(from: descriptor).map { number in
      switch number {
      case 1: .hangUp
      case 2..<64: .terminate(signal: Int32(number))
      case 64..<128: .relay(signal: Int32(number - 64))
      case 128..<192: .terminal(signal: Int32(number - 128))
      case 192: .lockLost(.forced)
      case 193: .lockLost(.sessionEnded)
      case 194: .lockLost(.unproven)
      case 195: .lockLost(.nodeRemoved)
      default: .deadline(number)
      }
    }
  }
}

extension NumberPipe {
  func send(_ message: WatchdogMessage) {
    switch message {
    case .hangUp: send(1)
    case .terminate(let signal): send(UInt64(signal))
    case .relay(let signal): send(UInt64(signal) + 64)
    case .terminal(let signal): send(UInt64(signal) + 128)
    case .lockLost(.forced): send(192)
    case .lockLost(.sessionEnded): send(193)
    case .lockLost(.unproven): send(194)
    case .lockLost(.nodeRemoved): send(195)
    case .deadline(let time): send(time)
    }
  }
}
