import RoostBase
import RoostReplica
import RoostStore
import Testing

@testable import RoostNode

@Suite struct CommandProgressTests {
  private var progress = CommandProgress(boot: 1, executable: 1)

  private func command(_ index: UInt64, _ offset: UInt32 = 0) -> CommandPosition {
    CommandPosition(index: LogIndex(index), offset: offset)
  }

  /// Dies in a command, restarts, and returns whether the node halts.
  private mutating func crash(in position: CommandPosition, executable: UInt32 = 1) -> Bool {
    _ = progress.begin(position)
    return progress.resume(boot: 1, executable: executable)
  }

  @Test mutating func haltsOnlyAfterTwoInterruptionsOfSameCommand() {
    let halts = [command(5), command(5, 40), command(6), command(6)].map { crash(in: $0) }
    #expect(halts == [false, false, false, true])
    let haltsAfterRestart = progress.resume(boot: 1, executable: 1)
    let haltsAfterRetry = crash(in: command(6))
    let haltsAfterDeploy = crash(in: command(6), executable: 2)
    #expect(!haltsAfterRestart && haltsAfterRetry && !haltsAfterDeploy)
  }

  @Test mutating func syncsOnlyWhenSuspectIsCleared() {
    _ = crash(in: command(5))
    let syncs = [4, 5, 6].flatMap { [progress.begin(command($0)), progress.finish(command($0))] }
    #expect(syncs == [false, false, false, true, false, false])
    _ = crash(in: command(7))
    let syncsAfterSnapshot = progress.begin(command(9))
    #expect(syncsAfterSnapshot)
  }

  // Invariants: M5.
  @Test mutating func votesUnknownAfterPowerLossUntilCaughtUp() {
    _ = progress.finish(command(5))
    _ = progress.resume(boot: 2, executable: 1)
    var votes = [5, 6].map { progress.vote(onSkipping: command($0)) }
    progress.didCatchUp(through: LogIndex(6))
    votes += [command(6, 40), command(7)].map { progress.vote(onSkipping: $0) }
    #expect(votes == [.applied, .unknown, .applied, .notApplied])
    #expect(progress.heldEntries == LogIndex(7)...LogIndex(7))
  }

  @Test(arguments: [false, true])
  mutating func syncedRecordStaysCompleteAcrossReboot(isClosed: Bool) {
    if isClosed { progress.isClosed = true } else { _ = crash(in: command(5)) }
    _ = progress.resume(boot: 2, executable: 1)
    #expect(progress.isComplete)
  }

  @Test mutating func decodingRejectsEveryTruncationAndBitFlip() throws {
    _ = crash(in: command(5))
    _ = progress.vote(onSkipping: command(5))
    let bytes = progress.encoded()
    #expect(try CommandProgress(decodingAll: bytes) == progress)
    for index in bytes.indices {
      #expect((try? CommandProgress(decodingAll: Array(bytes[..<index]))) == nil)
      for bit in 0..<8 {
        var flipped = bytes
        flipped[index] ^= 1 << bit
        #expect((try? CommandProgress(decodingAll: flipped)) == nil)
      }
    }
  }
}
