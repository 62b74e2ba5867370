import RoostJournal
import RoostSimulation
import Testing

/// The file `identity` knows whose directory it is, and that it is no copy.
@Suite struct CopiedDirectoryTests {
  /// A member was stopped and copied, ran on, and was put back from the copy: it had forgotten what it had acknowledged, and
  /// with its vote a leader was elected that had never had it.
  // Invariants: D23.
  @Test func aCopyThatIsPutBackIsRefused() throws {
    let bench = try JournalBench()
    bench.append([10])
    bench.finish()
    let backup = try bench.disk.backUp()
    try bench.reopen()
    bench.append([20])
    bench.finish()
    try bench.disk.restore(backup)
    #expect(throws: JournalError.copied) { try bench.reopen() }
    #expect(try JournalInspection(of: bench.disk).isCopy)
    // Nothing was changed: it is refused again.
    #expect(throws: JournalError.copied) { try bench.reopen() }
  }

  // Invariants: D23.
  @Test func aDirectoryThatWasMovedIsAtHomeAfterItsFirstStart() throws {
    let bench = try JournalBench()
    bench.append([10])
    bench.finish()
    try bench.disk.restore(try bench.disk.backUp())
    let (_, recovered) = try Journal.open(
      on: bench.disk,
      as: JournalBench.identity,
      settings: bench.settings,
      wasMoved: true
    )
    #expect(recovered.wasCopied && recovered.entries == bench.latest.entries)
    try bench.reopen()
    #expect(!bench.recovered.wasCopied && bench.opened == bench.latest)
  }

  /// The file of an older release does not name itself, until the first start.
  @Test func aDirectoryOfAnOlderReleaseIsNamedByTheFirstStart() throws {
    let bench = try JournalBench()
    bench.append([10])
    bench.finish()
    let old = try bench.disk.read("identity", at: 0, byteCount: 44)
    try bench.disk.tamper(.remove("identity"))
    let bytes = old + [UInt8](repeating: 0, count: 468) + old
    try bench.disk.tamper(.write("identity", offset: 0, bytes: bytes))
    try bench.reopen()
    #expect(bench.recovered.findings.isEmpty && bench.opened == bench.latest)
    try bench.disk.restore(try bench.disk.backUp())
    #expect(throws: JournalError.copied) { try bench.reopen() }
  }

  // Invariants: D31.
  @Test(arguments: [20, 532])
  func oneDamagedCopyOfTheIdentityIsReportedAndMended(byte: Int) throws {
    let bench = try JournalBench()
    bench.append([10])
    bench.finish()
    try bench.disk.flipBit(8 * byte, of: "identity")
    try bench.reopen()
    guard case .harmless(let damage)? = bench.recovered.findings.first else {
      Issue.record("nothing is said of it: \(bench.recovered.findings)")
      return
    }
    #expect(damage.file == "identity" && damage.offset == byte / 512 * 512)
    try bench.reopen()
    #expect(bench.recovered.findings.isEmpty)
    // The other one may go now.
    try bench.disk.damage("identity", (512 - byte / 512 * 512)..<(1024 - byte / 512 * 512)) { ~$0 }
    try bench.reopen()
    #expect(bench.opened == bench.latest)
  }
}
