import RoostBase
import RoostStore
import TestSupport
import Testing

/// Tests that a log produces the same state in every process, regardless of Swift's hash seed.
@Suite struct DeterminismTests {
  /// Applies a seeded random workload and returns a hash of the resulting state and its snapshot.
  static func hash(seed: UInt64) throws -> UInt64 {
    var workload = RandomWorkload(seed: seed)
    var driver = Driver(limits: .tiny)
    for _ in 0..<600 {
      driver.time = workload.time
      for reply in try driver.apply(workload.batch()) { workload.observe(reply) }
    }
    let snapshot = driver.state.snapshotChunks().flatMap { $0 }
    return driver.state.stateHash ^ UInt64(CRC32C(of: snapshot.span).value)
  }

  // Invariants: F9, A14, C9.
  @Test(arguments: UInt64(1)...scaled(1, full: 3))
  func stateIsIndependentOfProcessHashSeed(seed: UInt64) async throws {
    let hash = try Self.hash(seed: seed)
    // An exit test runs in a child process, which has its own seed for dictionaries and sets.
    await #expect(processExitsWith: .success) { [hash = hash as UInt64, seed = seed as UInt64] in
      let other = try DeterminismTests.hash(seed: seed)
      #expect(other == hash)
    }
  }
}
