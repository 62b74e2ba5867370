import RoostJournal
import RoostSimulation
import Testing

/// Tests that the `identity` file detects a copied data directory.
@Suite struct CopiedDirectoryTests {
  /// A member restored from an old copy has lost entries that it acknowledged, so its vote could
  /// elect a leader that lacks them.
  // Invariants: D23.
  @Test func rejectsDirectoryRestoredFromCopy() throws {
    let harness = try JournalHarness()
    harness.append([10])
    harness.runUntilIdle()
    let backup = try harness.disk.backUp()
    try harness.reopen()
    harness.append([20])
    harness.runUntilIdle()
    try harness.disk.restore(backup)
    #expect(throws: JournalError.copiedDirectory) { try harness.reopen() }
    #expect(try JournalInspection(of: harness.disk).isCopy)
    // The failed attempt didn't modify the directory, so a second one fails too.
    #expect(throws: JournalError.copiedDirectory) { try harness.reopen() }
  }

  @Test func copyOnNewDiskIsBornAfterItsOriginal() throws {
    let old = SimulatedDisk()
    let new = SimulatedDisk()
    try old.tamper(.write("identity", offset: 0, bytes: [1]))
    try new.restore(try old.backUp())
    let original = try old.identity(of: "identity")
    let copy = try new.identity(of: "identity")
    #expect(copy.birthTime > original.birthTime)
  }

  // Invariants: D23.
  @Test func movedDirectoryNeedsOverrideOnlyOnFirstStart() throws {
    let harness = try JournalHarness()
    harness.append([10])
    harness.runUntilIdle()
    try harness.disk.restore(try harness.disk.backUp())
    let (_, recovered) = try Journal.open(
      on: harness.disk,
      as: JournalHarness.identity,
      settings: harness.settings,
      wasMoved: true
    )
    #expect(recovered.wasCopied && recovered.entries == harness.latest.entries)
    try harness.reopen()
    #expect(!harness.recovered.wasCopied && harness.recoveredState == harness.latest)
  }

  // Invariants: D31.
  @Test(arguments: [20, 532])
  func reportsAndRepairsOneCorruptIdentityCopy(byte: Int) throws {
    let harness = try JournalHarness()
    harness.append([10])
    harness.runUntilIdle()
    try harness.disk.flipBit(8 * byte, of: "identity")
    try harness.reopen()
    guard case .harmlessCorruption(let corruption)? = harness.recovered.findings.first else {
      Issue.record("corruption was not reported: \(harness.recovered.findings)")
      return
    }
    #expect(corruption.file == "identity" && corruption.offset == byte / 512 * 512)
    try harness.reopen()
    #expect(harness.recovered.findings.isEmpty)
    // The file stores the identity twice. Recovery has repaired the corrupt copy, so the journal
    // must now survive corruption of the other copy.
    try harness.disk.corrupt("identity", (512 - byte / 512 * 512)..<(1024 - byte / 512 * 512)) {
      ~$0
    }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
  }
}
