import RoostBase
import RoostRaft

/// Checks of the files that hold a snapshot's values.
extension Recovery {
  func makeReader(_ name: String) -> SnapshotFileReader {
    var reader = SnapshotFileReader(name, on: disk, of: identity.cluster)
    reader.toleratesCorruptValues = toleratesCorruptValues
    return reader
  }

  /// Verifies the checksums of an incremental snapshot's base files and returns any damage.
  func verifyBaseSnapshots(of header: SnapshotFileHeader) throws(JournalError) -> [Corruption] {
    var damage: [Corruption] = []
    for reference in header.baseSnapshots {
      let name = FileName.snapshot(reference.index)
      if try checksum(of: name, byteCount: reference.byteCount) != reference.checksum {
        let reason = "base file of snapshot \(header.index) is missing or corrupt"
        damage.append(Corruption(file: name, offset: 0, reason: reason))
      }
    }
    return damage
  }

  /// Returns the damage that is visible without reading the values that a key index refers to.
  ///
  /// Returns `nil` if the index can't be used.
  func checkFiles(
    of header: SnapshotFileHeader,
    indexing indexed: SnapshotFileReference
  ) -> [Corruption]? {
    let actualHeader = SnapshotFileHeader(in: FileName.snapshot(indexed.index), on: disk)
    guard actualHeader == nil || actualHeader == header else { return nil }
    var damage: [Corruption] = []
    for reference in header.baseSnapshots + [indexed] {
      let name = FileName.snapshot(reference.index)
      if (try? disk.byteCount(of: name)) != reference.byteCount {
        let reason = "file with values of snapshot \(header.index) is missing or has the wrong size"
        damage.append(Corruption(file: name, offset: 0, reason: reason))
      } else if reference == indexed, actualHeader == nil {
        damage.append(Corruption(file: name, offset: 0, reason: "snapshot header is unreadable"))
      }
    }
    return damage.isEmpty || toleratesCorruptValues ? damage : nil
  }

  /// Returns the checksum of a file's first `byteCount` bytes, or `nil` if it is missing or
  /// shorter.
  private func checksum(of name: String, byteCount: Int) throws(JournalError) -> UInt32? {
    var checksum = CRC32C()
    var offset = 0
    do throws(DiskError) {
      while offset < byteCount {
        let chunk = try disk.read(name, at: offset, byteCount: min(1 << 20, byteCount - offset))
        if chunk.isEmpty { return nil }
        checksum.update(with: chunk.span)
        offset += chunk.count
      }
      return checksum.value
    } catch {
      guard error.reason == .notFound else { throw .disk(error) }
      return nil
    }
  }
}
