/// A segment file as its name and its header show it.
struct SegmentFile {
  enum State: Equatable {
    /// Prepared, and not used yet; or the write that started it was lost.
    case unstarted
    case started(SegmentHeader)
    case damaged
  }

  let number: UInt64
  let name: String
  let byteCount: Int
  let state: State
  /// What an unused segment says whose file was an earlier one.
  let preparation: SegmentHeader?

  var header: SegmentHeader? {
    guard case .started(let header) = state else { return nil }
    return header
  }

  /// All segments of a directory, in order.
  static func all(
    on disk: any Disk,
    of identity: JournalIdentity,
    findings: inout [Finding]
  ) throws(JournalError) -> [SegmentFile] {
    var segments: [SegmentFile] = []
    for (name, byteCount, head) in try heads(on: disk) {
      guard let number = FileName.segmentNumber(name) else { continue }
      let (state, preparation) = try state(of: head, name: name, findings: &findings)
      if let header = if case .started(let header) = state { header } else { preparation } {
        guard header.identity == identity else {
          throw .foreign(file: name, found: header.identity)
        }
        guard header.number == number else { throw .misplaced(file: name, holds: header.number) }
      }
      segments.append(
        SegmentFile(
          number: number,
          name: name,
          byteCount: byteCount,
          state: state,
          preparation: preparation
        )
      )
    }
    return segments.sorted { $0.number < $1.number }
  }

  private static func heads(
    on disk: any Disk
  ) throws(JournalError) -> [(name: String, byteCount: Int, bytes: [UInt8])] {
    do throws(DiskError) {
      var heads: [(String, Int, [UInt8])] = []
      for name in try disk.list() where FileName.segmentNumber(name) != nil {
        let head = try disk.read(name, at: 0, byteCount: SegmentHeader.areaByteCount)
        heads.append((name, try disk.byteCount(of: name), head))
      }
      return heads
    } catch {
      throw .disk(error)
    }
  }

  private static func state(
    of head: [UInt8],
    name: String,
    findings: inout [Finding]
  ) throws(JournalError) -> (State, preparation: SegmentHeader?) {
    var headers: [SegmentHeader] = []
    var damaged: Int?
    for offset in [0, SegmentHeader.secondCopy] where offset + SegmentHeader.byteCount <= head.count
    {
      let copy = head.span.extracting(offset..<offset + SegmentHeader.byteCount)
      do throws(SegmentHeader.ParseError) {
        headers.append(try SegmentHeader(decoding: copy))
      } catch .newerFormat(let version) {
        throw .newerFormat(found: version)
      } catch {
        if Sector.setBits(in: copy, upTo: 3) >= 3 { damaged = offset }
      }
    }
    if let damaged {
      guard !headers.isEmpty else { return (.damaged, nil) }
      let reason = "one copy of the segment's header is damaged"
      findings.append(.harmless(Corruption(file: name, offset: damaged, reason: reason)))
    }
    // One copy may have been written, and the other not.
    if let header = headers.first(where: { $0.reuse?.isUnused != true }) {
      return (.started(header), nil)
    }
    return (.unstarted, headers.first)
  }
}

extension SegmentFile {
  /// Reads the file into memory.
  func read(
    from disk: any Disk,
    as identity: JournalIdentity
  ) throws(JournalError) -> SegmentImage {
    do throws(DiskError) {
      return SegmentImage(
        number: number,
        file: name,
        bytes: try disk.read(name, at: 0, byteCount: byteCount),
        identity: identity,
        header: header ?? preparation
      )
    } catch {
      throw .disk(error)
    }
  }
}
