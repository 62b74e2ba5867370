import RoostCLI

/// A message from kvctl to its ``Watchdog``, which travels through a pipe as one integer.
enum WatchdogMessage {
  case lockLost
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
      case 0: .lockLost
      case 1: .hangUp
      case 2..<64: .terminate(signal: Int32(number))
      case 64..<128: .relay(signal: Int32(number - 64))
      case 128..<192: .terminal(signal: Int32(number - 128))
      default: .deadline(number)
      }
    }
  }
}

extension NumberPipe {
  func send(_ message: WatchdogMessage) {
    switch message {
    case .lockLost: send(0)
    case .hangUp: send(1)
    case .terminate(let signal): send(UInt64(signal))
    case .relay(let signal): send(UInt64(signal) + 64)
    case .terminal(let signal): send(UInt64(signal) + 128)
    case .deadline(let time): send(time)
    }
  }
}
