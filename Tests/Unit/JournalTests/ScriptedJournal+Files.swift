import RoostBase
@testable import RoostJournal
import RoostRaft
@testable import RoostSimulation
import TestSupport

/// The directives that work on files without going through the open journal.
extension ScriptedJournal {
  /// Runs a directive that damages files or disturbs the disk, or returns `false` for any other.
  func injectFault(_ line: Directive) throws -> Bool {
    let files = disk.files
    let numbers = line.numbers.map { Int($0) }
    switch line.command {
    case "flip": for offset in numbers { try files.flipBit(8 * offset, of: file(line)) }
    case "zero": try files.corrupt(file(line), numbers[0]..<numbers[0] + numbers[1]) { _ in 0 }
    case "garble": try files.corrupt(file(line), numbers[0]..<numbers[0] + numbers[1]) { ~$0 }
    case "truncate": try files.truncate(file(line), to: numbers[0])
    case "remove": try files.tamper(.remove(file(line)))
    case "rename": try files.tamper(.rename(file(line), to: file(line, 2)))
    case "copy":
      let bytes = try files.read(file(line), at: 0, byteCount: 1 << 30)
      let name = try file(line, 2)
      for operation in [
        DiskOperation.remove(name), .write(name, offset: 0, bytes: bytes), .sync(name),
      ] {
        try files.tamper(operation)
      }
    case "space":
      files.size = files.size ?? files.capacity ?? 1 << 20
      files.capacity = files.usedByteCount + numbers[0]
    case "report-space":
      disk.reportedSpace = DiskSpace(totalByteCount: numbers[0], freeByteCount: numbers[1])
    case "hold": disk.heldJobs = Array(line.words.dropFirst())
    case "release": disk.heldJobs = []
    case "fail":
      let reasons: [DiskError.Reason] = [.noSpace, .notFound, .checksumMismatch, .failed]
      let reason = reasons.first { "\($0)" == line.words[1] } ?? .readOnly
      let prefix = line.words.dropFirst(2).joined(separator: " ")
      disk.fault = (prefix, reason, Int32(line["errno"] ?? 0))
      disk.faultDelay = Int(line["after"] ?? 0)
      disk.faultCount = Int(line["times"] ?? 1)
    default: return false
    }
    return true
  }

  /// Returns the full name of a file that a directive names by a prefix of its short name.
  private func file(_ line: Directive, _ index: Int = 1) throws -> String {
    let name = line.words[index]
    if let digits = name.split(separator: ".").first, UInt64(digits, radix: 16) != nil {
      return String(repeating: "0", count: 16 - digits.count) + name
    }
    return try disk.files.list().first { TracingDisk.shortened($0).hasPrefix(name) } ?? name
  }

  /// Runs a directive of the offline tools, or returns `false` for any other.
  func inspect(_ line: Directive) throws -> Bool {
    let progress = { [self] (name: String) in print("reading \(name)") }
    switch line.command {
    case "files": print(try disk.files.list().joined(separator: " "))
    case "exists": print("exists: \(try Journal.exists(on: disk))")
    case "finish-replacement": print("finished: \(try Journal.finishReplacement(on: disk))")
    case "dump": try JournalInspection(of: disk).dump(to: { print($0) }, progress: progress)
    case "check":
      let result = try JournalInspection(of: disk).check(
        forQuorumRecovery: line.has("quorum"),
        progress: progress
      )
      print(result.recovered)
      print("\(result.verdict)")
    case "replay":
      var indexes: [LogIndex] = []
      let findings = try JournalInspection(of: disk).replay(
        progress: progress,
        load: { [self] reader throws(JournalError) in try load(&reader) },
        apply: { indexes.append($0.index) }
      )
      print("applied \(indexes), found \(findings)")
    case "salvage-log": try salvageLog(line)
    case "salvage-snapshot": try salvageSnapshot(line)
    case "replace":
      let identity = JournalIdentity(cluster: ClusterID(77), node: NodeID(3))
      let seed = JournalSeed(
        of: identity,
        incarnation: Incarnation(line["incarnation"] ?? 0),
        Self.header(line),
        from: Source(line)
      )
      try Journal.replace(on: disk, with: seed, settings: settings) { _ in }
    default: return false
    }
    return true
  }

  private func salvageLog(_ line: Directive) throws {
    var salvage = LogSalvage(
      of: try JournalInspection(of: disk),
      after: LogIndex(line["after"] ?? 0)
    )
    var names = [String]()
    var entries = [String]()
    try salvage.run(progress: { names.append($0) }) { entry in
      entries.append("\(entry.index)/\(entry.term)")
      return entry.index.rawValue != line["stop"]
    }
    print("read \(names.joined(separator: " ")): \(entries.joined(separator: " "))")
    print(
      "last \(salvage.lastIndex), lost \(salvage.lostRanges), "
        + "corrected \(salvage.correctedBitCount)" + (salvage.isTailDamaged ? ", tail damaged" : "")
    )
  }

  private func salvageSnapshot(_ line: Directive) throws {
    var offsets: [Int] = []
    let corrects = !line.has("strict")
    let salvage = try SnapshotSalvage(file(line), in: disk, correctsChunks: corrects) { offset, _ in
      offsets.append(offset)
    }
    let contents = salvage.validChunks.map { salvage.read($0) ?? [] }
    let ranges = zip(salvage.validChunks, contents).map { $0.offset..<$0.offset + $1.count }
    let areIntact = contents == ranges.map(Source.bytes)
    let owner = salvage.owner.map { "\($0.rawValue)" } ?? "unknown"
    print("index \(salvage.header?.index ?? .zero), owner \(owner), progress \(offsets)")
    print(
      "\(areIntact ? "intact" : "WRONG") \(ranges), complete \(salvage.isComplete), "
        + "corrected \(salvage.correctedBitCount), in chunks \(salvage.hasCorrectedChunks)"
    )
  }

  // MARK: Snapshots

  /// The state of a snapshot, which has 250 bytes by default.
  struct Source: SnapshotSource {
    private var chunks: [[UInt8]]
    private let fails: Bool

    init(_ line: Directive) {
      chunks = [Self.bytes(0..<Int(line["bytes"] ?? 250)), []]
      fails = line.has("failing")
    }

    static func bytes(_ range: Range<Int>) -> [UInt8] {
      let period = Array(UInt8(0)...250)
      var bytes: [UInt8] = []
      while bytes.count < range.upperBound { bytes += period }
      return Array(bytes[range])
    }

    var failure: SnapshotFailure? { fails && chunks.count < 2 ? .other("unencodable state") : nil }

    mutating func nextChunk() -> [UInt8]? { chunks.isEmpty ? nil : chunks.removeFirst() }
  }

  /// A consumer that records its calls, and that rejects the state if a directive says so.
  struct Sink: SnapshotSink, CustomStringConvertible {
    private(set) var description = "chunks"
    private let error: WireError?

    init(_ line: Directive) {
      error =
        line.has("invalid") ? .invalid("state") : line.has("newer") ? .incompatible("newer") : nil
    }

    mutating func add(_ chunk: [UInt8]) { description += " \(chunk.count)" }

    mutating func finish() throws(WireError) {
      if let error { throw error }
      description += ", finished"
    }
  }

  func load(_ reader: inout SnapshotReader) throws(JournalError) {
    var sink = Sink(Directive("load"))
    while let chunk = try reader.nextChunk(from: disk) { sink.add(chunk) }
    print("loaded \(reader.name): \(sink)")
  }

  /// Returns the header of the snapshot at the directive's first number.
  static func header(_ line: Directive) -> SnapshotFileHeader {
    let metadata = SnapshotMetadata(
      index: LogIndex(line.numbers[0]),
      term: Term(line["term"] ?? 1),
      time: ClusterTime(line.numbers[0] * 1000),
      membership: .none
    )
    return SnapshotFileHeader(metadata: metadata, stateHash: line["hash"] ?? 0)
  }

  /// Returns the file that `save` would write, and a descriptor that options can falsify.
  static func snapshot(
    _ line: Directive,
    _ settings: JournalSettings
  ) -> ([UInt8], SnapshotDescriptor) {
    var encoder = SnapshotEncoder(chunkByteCount: settings.snapshotChunkByteCount)
    var bytes = encoder.start(header(line), of: JournalHarness.identity.cluster)
    bytes += encoder.add(Source.bytes(0..<Int(line["bytes"] ?? 250)))
    bytes += encoder.finish()
    let claimed = line["claim"].map { Directive("save \($0)") } ?? line
    let descriptor = SnapshotDescriptor(
      metadata: header(claimed).metadata,
      byteCount: line["size"] ?? UInt64(bytes.count),
      checksum: line["checksum"] ?? UInt64(encoder.checksum)
    )
    return (bytes, descriptor)
  }
}
