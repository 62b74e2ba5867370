import RoostBase
package import RoostJournal
import RoostPlatform
import Synchronization

extension DataFiles {
  package func status(of name: String) throws(DiskError) -> FileStatus {
    do throws(SystemError) {
      let file = try open(name, for: .reading)
      let identity = try FileIdentity(of: file)
      // Both files are open, so their inode numbers are comparable on any file system.
      let missesWrites = openSegment.withLock { $0?.name == name && $0?.inode != identity.inode }
      let byteCount = try file.byteCount()
      return FileStatus(byteCount: byteCount, identity: identity, missesWrites: missesWrites)
    } catch {
      throw DiskError("read", name, error)
    }
  }

  /// Reads with direct I/O, or through the page cache if the file system doesn't support it.
  package func readUncached(
    _ name: String,
    at offset: Int,
    byteCount: Int
  ) throws(DiskError) -> [UInt8] {
    let padding = offset % DiskBuffer.alignment
    let buffer = DiskBuffer(capacity: max(padding + byteCount, 1))
    buffer.reset(byteCount: buffer.capacity)
    do throws(SystemError) {
      let file = try open(name, for: .directReading)
      // SAFETY: The buffer outlives the call.
      let count = unsafe try file.read(into: buffer.unsafeMutableBytes, at: offset - padding)
      guard count > padding else { return [] }
      return buffer.withSpan { $0.extracting(padding..<min(count, padding + byteCount)).copied() }
    } catch {
      guard error.isNotSupported else { throw DiskError("read", name, error) }
      return try read(name, at: offset, byteCount: byteCount)
    }
  }
}
