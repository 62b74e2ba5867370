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

#if os(Linux)
private let BPF_LD: UInt64 = 0x00
private let BPF_JMP: UInt64 = 0x05
private let BPF_RET: UInt64 = 0x06
private let BPF_JEQ: UInt64 = 0x10
private let BPF_ABS: UInt64 = 0x20
private let PR_SET_SECCOMP: Int32 = 22
private let PR_SET_NO_NEW_PRIVS: Int32 = 38
private let SECCOMP_MODE_FILTER: UInt = 2
private let SECCOMP_RET_ERRNO: UInt64 = 0x0005_0000
private let SECCOMP_RET_ALLOW: UInt64 = 0x7FFF_0000
private let SYS_io_uring_setup: UInt64 = 425

#if arch(x86_64)
private let SYS_chmod: UInt64 = 90
private let chmodSystemCall = SYS_chmod
#else
private let SYS_fchmodat: UInt64 = 53
private let chmodSystemCall = SYS_fchmodat
#endif

/// Runs `body` on a thread where io_uring is blocked, as it is in many container runtimes.
package func withoutIOUring(_ body: @escaping @Sendable () -> Void) throws {
  try onAnotherThread {
    blockSystemCall(SYS_io_uring_setup, with: EPERM)
    body()
  }
}

/// Runs `body` on a thread where `chmod` fails, as it does for a socket on virtiofs.
package func withoutChmod(_ body: @escaping @Sendable () -> Void) throws {
  try onAnotherThread {
    blockSystemCall(chmodSystemCall, with: EINVAL)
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
    instruction(BPF_LD | BPF_ABS, 0), instruction(BPF_JMP | BPF_JEQ, jumpIfNot: 1, number),
    instruction(BPF_RET, SECCOMP_RET_ERRNO | UInt64(errno)),
    instruction(BPF_RET, SECCOMP_RET_ALLOW),
  ]
  // SAFETY: the kernel copies the filter during the call.
  let result = unsafe filter.withUnsafeBufferPointer { filter in
    let program = [UInt(filter.count), UInt(bitPattern: filter.baseAddress)]
    return unsafe program.withUnsafeBufferPointer { program in
      // Without root, the second call requires the first.
      prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        + prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, UInt(bitPattern: program.baseAddress), 0, 0)
    }
  }
  precondition(result == 0, "failed to install seccomp filter")
}
#endif
