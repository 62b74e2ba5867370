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
  let ioUringSetup: UInt64 = 425
  try onAnotherThread {
    blockSystemCall(ioUringSetup, with: EPERM)
    body()
  }
}

/// Runs `body` on a thread where `chmod` fails, as it does for a socket on virtiofs.
package func withoutChmod(_ body: @escaping @Sendable () -> Void) throws {
  #if arch(x86_64)
  let chmod: UInt64 = 90
  #else
  // Newer architectures have only `fchmodat`.
  let chmod: UInt64 = 53
  #endif
  try onAnotherThread {
    blockSystemCall(chmod, with: EINVAL)
    body()
  }
}

/// Installs a seccomp filter that makes a system call fail on this thread, and in any threads and
/// processes that it creates.
private func blockSystemCall(_ number: UInt64, with errno: Int32) {
  typealias Prctl = @convention(c) (Int32, UInt, UInt, UInt, UInt) -> Int32
  // SAFETY: `prctl` takes five integer arguments. Swift can't import it because it is variadic.
  let prctl = unsafe unsafeBitCast(dlsym(nil, "prctl"), to: Prctl.self)
  func instruction(_ code: UInt64, jumpIfNot: UInt64 = 0, _ operand: UInt64) -> UInt64 {
    code | jumpIfNot << 24 | operand << 32
  }
  let filter = [
    // Load the syscall number, return the error if it matches, and allow everything else.
    instruction(0x20, 0), instruction(0x15, jumpIfNot: 1, number),
    instruction(0x06, 0x0005_0000 | UInt64(errno)), instruction(0x06, 0x7FFF_0000),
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
