import RoostBase
@testable import RoostJournal
import RoostRaft
import RoostSimulation
import TestSupport
import Testing

/// Tests the validation that follows a matching checksum, which random corruption never reaches.
@Suite struct FormatBoundaryTests {
  private static func position(_ index: UInt64, _ term: UInt64) -> LogPosition {
    LogPosition(term: Term(term), index: LogIndex(index))
  }

  /// Replaces the checksum at the end of `range` with that of the bytes before it.
  private static func reseal(_ bytes: inout [UInt8], _ range: Range<Int>) {
    let checksum = CRC32C(of: bytes.span.extracting(range.lowerBound..<range.upperBound - 4))
    bytes.overwrite(at: range.upperBound - 4, littleEndian: checksum.value)
  }

  @Test func segmentHeaderAcceptsEachFieldUpToItsLimit() {
    var header = SegmentHeader(
      blockSize: 512,
      identity: JournalHarness.identity,
      number: 5,
      segmentByteCount: 8192,
      firstGroup: 7,
      summary: DurableSummary()
    )
    header.packed = SegmentHeader.PackInfo(lastGroup: 7, unpackedByteCount: 16384)
    let maxSize = UInt64(JournalSettings.maxSegmentByteCount)
    let fields: [(offset: Int, valid: UInt64, invalid: UInt64)] = [
      (0, 0x474F_4C54_534F_4F52, 0), (8, 2 | 4096 << 32, 2 | 256 << 32), (32, 1, 0),
      (40, maxSize, maxSize + 1), (48, 1, 0), (112, 4, 5), (120, maxSize, maxSize + 1), (128, 7, 6),
      (136, maxSize, maxSize + 1), (144, 5, 6), (152, 1, 2), (160, 4, 5),
    ]
    for (offset, valid, invalid) in fields {
      let decodes = [valid, invalid].map { value in
        var bytes = header.areaBytes
        bytes.overwrite(at: offset, littleEndian: value)
        Self.reseal(&bytes, 0..<512)
        return (try? SegmentHeader(decoding: bytes.span)) != nil
      }
      #expect(decodes == [true, false], "offset \(offset)")
    }
    let short = Array(header.areaBytes[..<511])
    #expect((try? SegmentHeader(decoding: short.span)) == nil)
  }

  @Test func readsOwnerOfTruncatedSegmentOnlyFromWholeCopy() throws {
    let disk = try JournalHarness().disk
    let area = try disk.read(FileName.segment(1), at: 0, byteCount: SegmentHeader.areaByteCount)
    let damaged = [0] + area.dropFirst()
    let size = SegmentHeader.byteCount
    let end = SegmentHeader.secondCopyOffset
    let files = [area[..<size], area[..<(size - 1)], damaged[..<(end + size)], damaged[..<end]]
    let hasHeaders = try files.enumerated().map { number, bytes in
      try disk.perform(.write("\(number)", offset: 0, bytes: Array(bytes)))
      return JournalInspection.owner(of: "\(number)", on: disk) != nil
    }
    #expect(hasHeaders == [true, false, true, false])
  }

  @Test func replayIgnoresTruncationOutsideLog() throws {
    var summary = DurableSummary()
    summary.last = Self.position(2, 1)
    var replay = LogReplay(after: summary)
    try replay.apply(
      [.truncate(from: .zero), .truncate(from: LogIndex(3))],
      of: .init(number: 1, durableThrough: 0, recordByteCount: 0, recordCount: 2, summary: summary)
    )
    #expect(replay.base == summary.last)
  }

  @Test func identityFileNeedsMagicAndKnownVersion() {
    let file = IdentityFile(owner: JournalHarness.identity, incarnation: .zero)
    let decodes = [(8, 1), (8, 0), (8, 2), (0, 1)].map { (offset: Int, value: UInt32) in
      var bytes = Array(file.bytes(for: FileIdentity(inode: 1, birthTime: 2))[..<64])
      bytes.overwrite(at: offset, littleEndian: value)
      Self.reseal(&bytes, 0..<64)
      return (try? IdentityFile(decoding: bytes)) != nil
    }
    #expect(decodes == [true, false, false, false])
  }

  @Test func snapshotDecoderRejectsInvalidFields() {
    var settings = JournalSettings.tiny
    settings.snapshotChunkByteCount = 100
    let valid = ScriptedJournal.snapshot(Directive("save 1"), settings).0
    let header = 0..<24 + Int(valid.uint32(at: 20)) + 4
    let footer = valid.count - 24..<valid.count
    let limit = UInt32(SnapshotFormat.chunkLimit)
    let cases: [(offset: Int, value: UInt32, resealed: Range<Int>?, expected: String)] = [
      (0, 0, header, "magic"), (8, 2, header, "version"),
      (20, 1 << 18, nil, "incomplete"), (20, 1 << 18 + 1, nil, "snapshot header"),
      (24, 1, nil, "checksum"), (header.count, limit, nil, "incomplete"),
      (header.count, limit + 1, nil, "chunk"), (footer.lowerBound, 9, footer, "checksum"),
      (footer.lowerBound + 16, 0, footer, "checksum"), (valid.count - 4, 0, nil, "checksum"),
    ]
    for (offset, value, resealed, expected) in cases {
      var bytes = valid
      bytes.overwrite(at: offset, littleEndian: value)
      if let resealed { Self.reseal(&bytes, resealed) }
      #expect(Self.decode([bytes]) == expected, "offset \(offset)")
    }
    #expect(Self.decode(valid.map { [$0] }) == "complete")
    #expect(Self.decode([valid + [0]]) == "\(WireError.trailing(byteCount: 1))")
  }

  private static func decode(_ pieces: [[UInt8]]) -> String {
    var decoder = SnapshotDecoder(of: nil)
    do {
      for piece in pieces { _ = try decoder.decode(piece) }
      return decoder.isComplete ? "complete" : "incomplete"
    } catch .invalid(let field), .tooLarge(let field, _, _) {
      return field
    } catch {
      return error == .checksum ? "checksum" : "\(error)"
    }
  }

  @Test func snapshotStreamMatchesFile() {
    let line = Directive("save 1 bytes=262145")
    let cluster = JournalHarness.identity.cluster
    let source = ScriptedJournal.Source(line)
    var stream = SnapshotStream(ScriptedJournal.header(line), of: cluster, from: source)
    let pieces = (0..<4).map { _ in stream.next() }
    let file = ScriptedJournal.snapshot(line, JournalSettings()).0
    let isEqual = pieces[0] + pieces[1] + pieces[2] == file
    #expect(isEqual && pieces[3].isEmpty && stream.isFinished && stream.byteCount == file.count)
  }

  @Test func recordsAndHeadersRoundTripOnlyIfValid() {
    let entry = JournalHarness.entry(1, byteCount: 3)
    for record in [.entry(entry), .truncate(from: LogIndex(2)), .reset(after: entry.position)]
      as [LogRecord]
    {
      EncodingChecks.expectRoundTrip(record)
      EncodingChecks.expectBitFlipsChangeValue(record)
      #expect(record.byteCount == record.encoded().count)
    }
    let group = {
      GroupHeader(
        number: 2,
        durableThrough: $0,
        recordByteCount: 0,
        recordCount: 0,
        summary: .init()
      )
    }
    let start = [UInt8](repeating: 0, count: 8) + SnapshotMetadata(bootstrap: .none).encoded()
    let decodes = [
      (try? GroupHeader(decodingAll: group(1).encoded())) != nil,
      (try? GroupHeader(decodingAll: group(2).encoded())) != nil,
      (try? group(1).decode([0])) != nil,
      (try? SnapshotFileHeader(decodingAll: start)) != nil,
    ]
    #expect(decodes == [true, false, false, false])
  }

  @Test func recognizesOnlyCanonicalFileNames() {
    let zero = "0000000000000000"
    let ten = "000000000000000a"
    let names = ["\(ten).log", "\(ten).snapshot", "last-segment-\(ten)"]
    let parsers: [(String) -> UInt64?] = [
      FileName.segmentNumber, { FileName.snapshotIndex($0)?.rawValue }, FileName.markedSegment,
    ]
    for (name, parse) in zip(names, parsers) {
      #expect(names.map(parse) == names.map { $0 == name ? 10 : nil }, "\(name)")
      #expect(FileName.isJournalFile(name) && !FileName.isJournalFile("old/" + name))
      guard name.hasPrefix(ten) else { continue }
      let others = [zero, ten.uppercased(), "a", ten + "-" + ten].map { $0 + name.dropFirst(16) }
      #expect(others.compactMap(parse).isEmpty, "\(name)")
    }
  }

  @Test func mergedSummaryKeepsLatestVoteAndHighestPositions() {
    let summary = { (term: UInt64, vote: UInt64, last: UInt64, lost: UInt64, commit: UInt64) in
      DurableSummary(
        hardState: HardState(term: Term(term), vote: NodeID(vote)),
        last: Self.position(last, 1),
        lastPositionBeforeCorruption: Self.position(lost, 1),
        commitHint: LogIndex(commit)
      )
    }
    let cases = [
      (summary(2, 1, 1, 5, 2), summary(2, 0, 3, 4, 1), summary(2, 1, 1, 5, 2)),
      (summary(2, 0, 1, 2, 1), summary(2, 3, 3, 4, 2), summary(2, 3, 1, 4, 2)),
      (summary(2, 1, 1, 2, 1), summary(2, 3, 3, 4, 2), summary(2, 3, 1, 4, 2)),
      (summary(2, 0, 1, 2, 1), summary(1, 3, 4, 3, 1), summary(2, 0, 1, 4, 1)),
      (summary(2, 1, 1, 2, 1), summary(3, 0, 1, 1, 1), summary(3, 0, 1, 2, 1)),
    ]
    for (var merged, other, expected) in cases {
      merged.merge(other)
      #expect(merged == expected)
    }
  }

  @Test func derivesLimitsAndIdentitiesFromParts() {
    let settings = JournalSettings()
    let huge = JournalSettings(segmentByteCount: 4 << 30)
    let sizes = [settings.minSegmentByteCount, Int(settings.reuseLimit), Int(huge.reuseLimit)]
    #expect(sizes == [5 << 20, 1024, 64])
    let file = { FileIdentity(inode: $0, birthTime: $1) }
    let pairs = [
      (file(1, 5), file(2, 5)), (file(1, 0), file(1, 5)), (file(1, 5), file(1, 0)),
      (file(1, 0), file(2, 0)),
    ]
    #expect(pairs.map { $0.isSameFile(as: $1) } == [true, true, true, false])
    // Where inode numbers change, only birth times tell files apart.
    let renumbered = [0, 5, 6].map { FileIdentity(inode: 2, birthTime: $0, hasStableInode: false) }
    #expect(renumbered.map { $0.isSameFile(as: file(1, 5)) } == [true, true, false])
    #expect(renumbered.map { file(1, 5).isSameFile(as: $0) } == [true, true, false])
    let errors = [5, 12, 23, 24].map {
      DiskError(operation: "", file: "", reason: .failed, code: $0)
    }
    #expect(errors.map(\.isOutOfDescriptors) == [false, false, true, true])
    #expect(errors.map(\.isResourceShortage) == [false, true, true, true])
  }
}
