@testable import RoostNode
import RoostPlatform
import Testing

@Suite struct NodeErrorTests {
  /// Returns the error of a startup that finds damage, optionally after a read that failed.
  private static func startupError(afterFailedRead: Bool) throws -> NodeError? {
    // The first page of a process is unmapped, so reading it fails with EIO.
    let file = try Directory(at: "/proc/self").open("mem", for: .reading)
    do throws(NodeError) {
      try NodeError.attributingReadErrors { () throws(NodeError) in
        if afterFailedRead { _ = file.read(at: 0, byteCount: 1, blocking: true) }
        throw .storage("corrupt")
      }
      return nil
    } catch {
      return error
    }
  }

  /// This runs in its own process, because nodes that other tests start share the last read error.
  @Test func failedReadIsNotReportedAsDamage() async {
    await #expect(processExitsWith: .success) {
      let error = try NodeErrorTests.startupError(afterFailedRead: true)
      guard case .disk? = error else { return #expect(Bool(false), "\(String(describing: error))") }
      #expect(try NodeErrorTests.startupError(afterFailedRead: false) == .storage("corrupt"))
    }
  }
}
