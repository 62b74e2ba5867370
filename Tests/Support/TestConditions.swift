import Foundation
import RoostLibc
import RoostPlatform
package import Testing

private let environment = ProcessInfo.processInfo.environment

/// The duration of soak tests in seconds, or `nil` for their default size.
package let soakSeconds = environment["ROOST_SOAK_SECONDS"].flatMap { Int($0) }

/// The time that a test waits for something that should happen promptly.
///
/// It exists only to turn a hang into a failure, so it allows for a badly overloaded machine.
package let patience = Duration.seconds(120)

extension Trait where Self == TimeLimitTrait {
  /// A time limit that only a hung test reaches, even if it queues behind all other tests.
  package static var hangTimeout: Self { .timeLimit(.minutes(20 + (soakSeconds ?? 0) / 30)) }
}

extension Trait where Self == ConditionTrait {
  /// A trait for a test that needs half a second of CPU time in a debug build and can't be smaller.
  ///
  /// CI finds these tests in the source, so this must be the first argument of `@Test`.
  package static var slow: Self {
    .enabled(
      if: environment["ROOST_EXTENDED_TESTS"] == "1",
      "slow; set ROOST_EXTENDED_TESTS=1"
    )
  }

  /// A trait for a test that fails if the machine is too slow or too busy.
  ///
  /// CI runs these tests one at a time, against release binaries. It finds them in the source, so
  /// this must be the first argument of `@Test`.
  package static var timed: Self {
    .enabled(
      if: environment["ROOST_TIMED_TESTS"] == "1",
      "needs an idle machine; run '.ci/run timed'"
    )
  }

  /// A trait that skips a test without the capability, unless `ROOST_REQUIRE_ALL` is 1.
  package static func requires(_ capability: Capability) -> Self {
    .enabled(
      if: environment["ROOST_REQUIRE_ALL"] == "1" || capability.isAvailable,
      "needs \(capability.description)"
    )
  }
}

/// A privilege, kernel feature, or program that some machines lack.
package struct Capability: Sendable {
  let description: String
  let isAvailable: Bool

  package init(_ description: String, isAvailable: Bool) {
    self.description = description
    self.isAvailable = isAvailable
  }

  package static let tls = Capability(
    "libssl and the openssl command",
    isAvailable: TestCertificateAuthority.isAvailable
  )

  package static let prlimit = Capability(
    "the prlimit command",
    isAvailable: FileManager.default.isExecutableFile(atPath: "/usr/bin/prlimit")
  )

  package static let ioUring = Capability(
    "io_uring",
    isAvailable: (try? IOUring(signaling: try Signal())) != nil
  )

  #if os(Linux)
  package static let mounting = Capability(
    "the privilege to mount file systems",
    isAvailable: succeedsInEmptyDirectory { path in
      // SAFETY: The strings outlive the calls.
      unsafe mount("tmpfs", path, "tmpfs", 0, nil) == 0 && umount2(path, Int32(MNT_DETACH)) == 0
    }
  )
  #endif

  package static let immutableFiles = Capability(
    "the privilege to run chattr +i",
    isAvailable: succeedsInEmptyDirectory { setImmutable(true, $0) && setImmutable(false, $0) }
  )

  private static func succeedsInEmptyDirectory(_ probe: (String) -> Bool) -> Bool {
    let path = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: path) }
    // SAFETY: The path outlives the call.
    return unsafe mkdir(path, 0o700) == 0 && probe(path)
  }
}

/// Sets or clears a file's immutable attribute, and returns whether that succeeded.
///
/// Writes to an immutable file fail even through open descriptors, which simulates a disk failure.
@discardableResult
package func setImmutable(_ isImmutable: Bool, _ path: String) -> Bool {
  (try? TestProcess("/usr/bin/chattr", [isImmutable ? "+i" : "-i", path]))?.waitForExit() == 0
}
