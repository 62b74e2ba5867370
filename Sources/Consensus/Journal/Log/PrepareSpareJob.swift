/// A job that creates the next segment, from a recycled file if one is available.
///
/// A recycled file is verified first, and zero-filled if it is damaged. Recovery can't tell whether
/// a corrupt sector is left over from the file's previous use or held the latest vote, so the
/// damage would prevent the node from starting.
struct PrepareSpareJob: DiskWork {
  /// The damage found in the recycled file, if any.
  private(set) var corruption: Corruption?
  /// The number of the recycled segment, or `nil` if the job creates a new file.
  let recycledNumber: UInt64?

  private let spare: Journal.SpareSegment
  private let placeholder: SegmentHeader?
  private var verifier: SectorVerifier?
  private var operations: ArraySlice<DiskOperation>?

  /// Creates a job.
  ///
  /// - Parameters:
  ///   - spare: The segment to create.
  ///   - recycled: The file to reuse, if any.
  ///   - placeholder: The header to write, if the segment needs one before its first use.
  init(
    _ spare: Journal.SpareSegment,
    from recycled: Journal.SegmentStart?,
    placeholder: SegmentHeader?
  ) {
    self.spare = spare
    self.placeholder = placeholder
    recycledNumber = recycled?.number
    if let recycled, let originalNumber = recycled.originalNumber, let placeholder {
      verifier = SectorVerifier(
        FileName.segment(recycled.number),
        range: SegmentHeader.areaByteCount..<spare.byteCount,
        salt: SegmentSalt(placeholder.identity, segment: originalNumber)
      )
    }
  }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    if operations == nil {
      guard let plan = plan(reading: files) else { return .pause }
      operations = plan[...]
    }
    return operations?.popFirst()
  }

  /// Returns the operations that create the segment, or `nil` if verification hasn't finished.
  private mutating func plan(reading files: any ReadableFiles) -> [DiskOperation]? {
    let name = FileName.segment(spare.number)
    let temporaryName = FileName.temporary(name)
    var operations: [DiskOperation] = []
    var isReusable = false
    if let recycledName = recycledNumber.map(FileName.segment) {
      operations = [.rename(recycledName, to: temporaryName), .syncDirectory]
      do throws(DiskError) {
        let byteCount = try files.status(of: recycledName).byteCount
        if verifier != nil {
          corruption = Corruption(
            file: recycledName,
            byteCount: byteCount,
            expected: spare.byteCount
          )
          if corruption == nil { corruption = try verifier?.verifyNextChunk(in: files) }
          guard corruption != nil || verifier?.isFinished == true else { return nil }
          isReusable = corruption == nil
        }
      } catch {
        corruption = Corruption(reading: recycledName, error)
        operations = [.remove(recycledName), .syncDirectory]
      }
    }
    if !isReusable { operations.append(.fill(temporaryName, byteCount: spare.byteCount)) }
    if let placeholder {
      operations.append(.write(temporaryName, offset: 0, bytes: placeholder.areaBytes))
    }
    return operations + [.sync(temporaryName), .rename(temporaryName, to: name), .syncDirectory]
  }
}
