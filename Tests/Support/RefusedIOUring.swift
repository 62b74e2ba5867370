import RoostPlatform
import Foundation
import RoostLibc

/// Runs `body` on a thread of its own, and returns when it has ended.
package func onAnotherThread(_ body: @escaping @Sendable () -> Void) throws {
  let done = DispatchSemaphore(value: 0)
  try RoostPlatform.Thread.start(named: "test") {
    body()
    done.signal()
  }
  done.wait()
}

/// Runs `body` on a thread for which the kernel refuses io_uring, as container run-times have it.
package func withoutIOUring(_ body: @escaping @Sendable () -> Void) throws {
  try onAnotherThread {
    refuseIOUring()
    body()
  }
}

/// Puts a seccomp filter on this thread, and on those that it starts, which answers `io_uring_setup` with EPERM.
private func refuseIOUring() {
  typealias Prctl = @convention(c) (Int32, UInt, UInt, UInt, UInt) -> Int32
  // SAFETY: `prctl` takes five words; Swift can't call it by name because it is declared with an ellipsis.
  let prctl = unsafe unsafeBitCast(dlsym(nil, "prctl"), to: Prctl.self)
  func instruction(_ code: UInt64, jumpIfNot: UInt64 = 0, _ operand: UInt64) -> UInt64 {
    code | jumpIfNot << 24 | operand << 32
  }
  let setup: UInt64 = 425
  let filter = [
    // Load the number of the system call; if it is that one, answer EPERM; permit all others.
    instruction(0x20, 0), instruction(0x15, jumpIfNot: 1, setup),
    instruction(0x06, 0x0005_0000 | UInt64(EPERM)), instruction(0x06, 0x7FFF_0000),
  ]
  // SAFETY: the kernel copies the filter during the call.
  let result = unsafe filter.withUnsafeBufferPointer { filter in
    let program = [UInt(filter.count), UInt(bitPattern: filter.baseAddress)]
    return unsafe program.withUnsafeBufferPointer { program in
      // No new privileges (38), without which only root may set a filter (22, mode 2).
      prctl(38, 1, 0, 0, 0) + prctl(22, 2, UInt(bitPattern: program.baseAddress), 0, 0)
    }
  }
  precondition(result == 0, "a thread may restrict itself")
}
