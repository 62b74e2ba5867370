import RoostBase
@testable import RoostJournal
import RoostRaft
import TestSupport
import Testing

/// Tests reading and salvaging snapshot files with every kind of damage.
@Suite struct SnapshotReaderTests {
  /// A snapshot file in memory.
  private struct File: ReadableFiles {
    var bytes: [UInt8]
    let content: [UInt8]
    let descriptor: SnapshotDescriptor

    init(contentByteCount: Int = 250, chunkByteCount: Int = 100) {
      var settings = JournalSettings.tiny
      settings.snapshotChunkByteCount = chunkByteCount
      let line = Directive("save 1 bytes=\(contentByteCount)")
      (bytes, descriptor) = ScriptedJournal.snapshot(line, settings)
      content = ScriptedJournal.Source.bytes(0..<contentByteCount)
    }

    func read(_ name: String, at offset: Int, byteCount: Int) -> [UInt8] {
      Array(bytes.dropFirst(offset).prefix(byteCount))
    }

    func status(of name: String) -> FileStatus { FileStatus(byteCount: bytes.count, identity: nil) }

    /// Returns a range as it would be sent to a follower, or `nil` if it fails verification.
    func send(_ range: Range<Int>) -> [UInt8]? {
      try? SnapshotReader("file", in: self, of: nil).bytes(in: range, from: self)
    }

    /// Returns whether a load reports corruption without having returned any wrong content.
    func isRejected(name: String = "file", of cluster: ClusterID? = nil) -> Bool {
      var loaded: [UInt8] = []
      do {
        var reader = try SnapshotReader(name, in: self, of: cluster)
        while let chunk = try reader.nextChunk(from: self) { loaded += chunk }
        return false
      } catch {
        guard case .corruptSnapshot = error else { return false }
        return loaded == Array(content.prefix(loaded.count))
      }
    }
  }

  /// The offset of the first chunk.
  private static let start = 89

  @Test(arguments: [0, 1, 99, 100, 101, 200, 250])
  func readsContentAndEveryByteRange(contentByteCount: Int) throws {
    let file = File(contentByteCount: contentByteCount)
    var reader = try SnapshotReader("file", in: file, of: JournalHarness.identity.cluster)
    var loaded: [UInt8] = []
    while let chunk = try reader.nextChunk(from: file) { loaded += chunk }
    #expect(loaded == file.content && reader.verifiedSnapshot?.descriptor == file.descriptor)
    let end = file.bytes.count
    let ranges = (0...end).flatMap { start in
      [0, 1, 2, 108, end].map { count in start..<min(start + count, end) }
    }
    let wrong = ranges.filter { file.send($0) != Array(file.bytes[$0]) }
    #expect(wrong.isEmpty && file.send(end - 1..<end + 1) == nil)
  }

  @Test(arguments: [0, 200, 250])
  func rejectsEveryWrongFileSize(contentByteCount: Int) {
    let intact = File(contentByteCount: contentByteCount)
    let padded = intact.bytes + [UInt8](repeating: 0, count: 120)
    let accepted = (0...padded.count).filter { byteCount in
      var file = intact
      file.bytes = Array(padded[..<byteCount])
      return !file.isRejected() || file.send(0..<intact.bytes.count) != nil
    }
    #expect(accepted == [intact.bytes.count])
  }

  // Invariants: D6.
  @Test func neitherLoadsNorSendsAnyFlippedBit() {
    let intact = File()
    let undetected = (0..<8 * intact.bytes.count).filter { bit in
      var file = intact
      file.bytes.flipBit(bit)
      return !file.isRejected() || file.send(bit / 8..<bit / 8 + 1) != nil
    }
    #expect(undetected == [])
  }

  @Test func rejectsIntactPartsInWrongPlace() {
    let intact = File()
    let first = Self.start..<Self.start + 108
    let second = first.upperBound..<first.upperBound + 108
    var swapped = intact
    var shortened = intact
    swapped.bytes.replaceSubrange(first, with: intact.bytes[second])
    swapped.bytes.replaceSubrange(second, with: intact.bytes[first])
    shortened.bytes.removeSubrange(second.upperBound..<intact.bytes.count - 28)
    let rejections = [
      intact.isRejected(name: FileName.snapshot(LogIndex(1))),
      intact.isRejected(name: FileName.snapshot(LogIndex(2))), intact.isRejected(of: ClusterID(1)),
      swapped.isRejected(), shortened.isRejected(),
    ]
    #expect(rejections == [false, true, true, true, true])
  }

  @Test func salvagesChunksAroundDamage() throws {
    let size = SnapshotFormat.chunkLimit
    let intact = File(contentByteCount: 2 * size + 50, chunkByteCount: size)
    let start = Self.start
    let stride = size + 8
    let end = intact.bytes.count
    let cases: [(damage: Range<Int>, hasHeader: Bool, chunks: [Int])] = [
      (0..<start, false, [0, 1, 2]), (0..<512, false, [1, 2]),
      (start..<start + 4, true, [0, 1, 2]),
      (start..<start + 16, true, [1, 2]), (start + stride - 8..<start + stride + 16, true, [2]),
      (start + stride..<start + stride + 16, true, [0, 2]), (end - 28..<end, true, [0, 1, 2]),
      (end - 40..<end, true, [0, 1]),
    ]
    for (damage, hasHeader, chunks) in cases {
      var file = intact
      for offset in damage { file.bytes[offset] ^= 0xFF }
      let salvage = try SnapshotSalvage("file", in: file, correctsChunks: true)
      let numbers = salvage.validChunks.filter {
        salvage.read($0) == Array(file.content.dropFirst($0.offset).prefix(size))
      }.map { $0.offset / size }
      #expect(numbers == chunks && salvage.validChunks.count == chunks.count, "\(damage)")
      #expect((salvage.header != nil, salvage.isComplete) == (hasHeader, chunks.count == 3))
    }
  }
}
