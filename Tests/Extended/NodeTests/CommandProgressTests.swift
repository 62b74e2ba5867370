import RoostBase
import RoostStore
import Testing

@testable import RoostNode

@Suite struct CommandProgressTests {
  private var progress = CommandProgress(executable: 1)

  private func command(_ index: UInt64, _ offset: UInt32 = 0) -> CommandPosition {
    CommandPosition(index: LogIndex(index), offset: offset)
  }

  /// Dies in a command, restarts, and returns whether the node halts.
  private mutating func crash(in position: CommandPosition, executable: UInt32 = 1) -> Bool {
    progress.current = position
    return progress.resume(executable: executable)
  }

  // Invariants: M5.
  @Test mutating func haltsOnlyAfterTwoInterruptionsOfSameCommand() {
    let halts = [command(5), command(5, 40), command(6), command(6)].map { crash(in: $0) }
    #expect(halts == [false, false, false, true])
    let haltsAfterRestart = progress.resume(executable: 1)
    let haltsAfterRetry = crash(in: command(6))
    let haltsAfterDeploy = crash(in: command(6), executable: 2)
    #expect(!haltsAfterRestart && haltsAfterRetry && !haltsAfterDeploy)
  }

  @Test(arguments: [UInt64(4), 5])
  mutating func forgetsInterruptionOnlyOnceSameCommandCompletes(completed: UInt64) {
    _ = crash(in: command(5))
    progress.finish(command(completed))
    let halts = crash(in: command(5))
    #expect(halts == (completed != 5))
  }

  @Test mutating func decodingRejectsEveryTruncationAndBitFlip() throws {
    _ = crash(in: command(5))
    progress.current = command(4, 40)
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
