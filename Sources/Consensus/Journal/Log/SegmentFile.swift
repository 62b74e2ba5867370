/// A segment file's name, size, and decoded header.
struct SegmentFile {
  enum State: Equatable {
    /// The segment was preallocated but not yet used, or its first write was lost.
    case unstarted
    case started(SegmentHeader)
    case corrupt
  }

  let number: UInt64
  let name: String
  let byteCount: Int
  let state: State
  /// The placeholder header of a recycled segment that hasn't been used yet.
  let placeholderHeader: SegmentHeader?

  var header: SegmentHeader? {
    guard case .started(let header) = state else { return nil }
    return header
  }

  /// Returns all segments in the directory, sorted by number.
  static func all(
    on disk: any Disk,
    of identity: JournalIdentity,
    findings: inout [RecoveryFinding]
  ) throws(JournalError) -> [SegmentFile] {
    var segments: [SegmentFile] = []
    for (name, byteCount, headerBytes) in try readHeaderAreas(on: disk) {
      guard let number = FileName.segmentNumber(name) else { continue }
      let (state, placeholderHeader) = try state(of: headerBytes, name: name, findings: &findings)
      if let header = if case .started(let header) = state { header } else { placeholderHeader } {
        guard header.identity == identity else {
          throw .ownerMismatch(file: name, owner: header.identity)
        }
        guard header.number == number else {
          throw .misnamedSegment(file: name, actualNumber: header.number)
        }
      }
      segments.append(
        SegmentFile(
          number: number,
          name: name,
          byteCount: byteCount,
          state: state,
          placeholderHeader: placeholderHeader
        )
      )
    }
    return segments.sorted { $0.number < $1.number }
  }

  private static func readHeaderAreas(
    on disk: any Disk
  ) throws(JournalError) -> [(name: String, byteCount: Int, bytes: [UInt8])] {
    do throws(DiskError) {
      var areas: [(String, Int, [UInt8])] = []
      for name in try disk.list() where FileName.segmentNumber(name) != nil {
        let headerBytes = try disk.read(name, at: 0, byteCount: SegmentHeader.areaByteCount)
        areas.append((name, try disk.byteCount(of: name), headerBytes))
      }
      return areas
    } catch {
      throw .disk(error)
    }
  }

  /// Decodes the header area, adding a finding if one of the two copies is corrupt.
  static func state(
    of headerBytes: [UInt8],
    name: String,
    findings: inout [RecoveryFinding]
  ) throws(JournalError) -> (State, placeholder: SegmentHeader?) {
    var headers: [SegmentHeader] = []
    var corruptOffset: Int?
    for offset in [0, SegmentHeader.secondCopyOffset]
    where offset + SegmentHeader.byteCount <= headerBytes.count {
      let copy = headerBytes.span.extracting(offset..<offset + SegmentHeader.byteCount)
      do throws(SegmentHeader.ParseError) {
        headers.append(try SegmentHeader(decoding: copy))
      } catch .newerFormat(let version) {
        throw .newerFormat(version: version)
      } catch {
        if Sector.countSetBits(in: copy, upTo: 3) >= 3 { corruptOffset = offset }
      }
    }
    if let corruptOffset {
      guard !headers.isEmpty else { return (.corrupt, nil) }
      let reason = "one copy of the segment header is corrupt"
      findings.append(
        .harmlessCorruption(Corruption(file: name, offset: corruptOffset, reason: reason))
      )
    }
    // A torn write may have updated only one of the two copies.
    if let header = headers.first(where: { $0.reuse?.isUnused != true }) {
      return (.started(header), nil)
    }
    return (.unstarted, headers.first)
  }
}

extension [SegmentFile] {
  /// The segment headers that record a log truncation that hasn't since been undone.
  var activeCutHeaders: [SegmentHeader] {
    var active: [SegmentHeader] = []
    var limit = UInt64.max
    for header in compactMap(\.header).reversed()
    where header.voidStart != nil && header.number < limit {
      active.append(header)
      limit = header.revokesCutsFrom ?? limit
    }
    return active.reversed()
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
        header: header ?? placeholderHeader
      )
    } catch {
      throw .disk(error)
    }
  }
}
