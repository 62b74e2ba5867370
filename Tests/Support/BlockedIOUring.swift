import RoostPlatform
import Foundation
import RoostLibc

/// Runs `body` on a new thread and waits for it to finish.
package func onAnotherThread(_ body: @escaping @Sendable () -> Void) throws {
  let done = DispatchSemaphore(value: 0)
  try RoostPlatform.Thread.start(named: "test") {
    body()
    done.signal()
  }
  done.wait()
}

/// Runs `body` on a thread where io_uring is blocked, as it is in many container runtimes.
package func withoutIOUring(_ body: @escaping @Sendable () -> Void) throws {
  try onAnotherThread {
    blockIOUring()
    body()
  }
}

/// Installs a seccomp filter that makes `io_uring_setup` fail with EPERM on this thread and any
/// threads it creates.
private func blockIOUring() {
  typealias Prctl = @convention(c) (Int32, UInt, UInt, UInt, UInt) -> Int32
  // SAFETY: `prctl` takes five integer arguments. Swift can't import it because it is variadic.
  let prctl = unsafe unsafeBitCast(dlsym(nil, "prctl"), to: Prctl.self)
  func instruction(_ code: UInt64, jumpIfNot: UInt64 = 0, _ operand: UInt64) -> UInt64 {
    code | jumpIfNot << 24 | operand << 32
  }
  let setupSyscall: UInt64 = 425
  let filter = [
    // Load the syscall number, return EPERM for `io_uring_setup`, and allow everything else.
    instruction(0x20, 0), instruction(0x15, jumpIfNot: 1, setupSyscall),
    instruction(0x06, 0x0005_0000 | UInt64(EPERM)), instruction(0x06, 0x7FFF_0000),
  ]
  // SAFETY: the kernel copies the filter during the call.
  let result = unsafe filter.withUnsafeBufferPointer { filter in
    let program = [UInt(filter.count), UInt(bitPattern: filter.baseAddress)]
    return unsafe program.withUnsafeBufferPointer { program in
      // Without root, PR_SET_SECCOMP (22) in filter mode (2) requires PR_SET_NO_NEW_PRIVS (38).
      prctl(38, 1, 0, 0, 0) + prctl(22, 2, UInt(bitPattern: program.baseAddress), 0, 0)
    }
  }
  precondition(result == 0, "failed to install seccomp filter")
}
