import RoostBase
import RoostJournal
import RoostPlatform
package import RoostStorage
import RoostStore
import RoostWire

/// The file of a backup: for looking at, and for starting a cluster from.
public struct BackupFile: Sendable {
  /// What a file holds that is sound.
  public struct Content: Equatable, Sendable {
    /// The number of the cluster that it was taken of.
    public let cluster: UInt64
    /// How many keys there are.
    public let keys: Int
    /// The revision of the store.
    public let revision: UInt64
    /// The length of the file.
    public let bytes: Int
  }

  /// Why a file can't be restored.
  public enum ReadError: Error, Equatable, Sendable, CustomStringConvertible {
    /// From that byte on something else stands there than was written, or nothing.
    case damaged(path: String, byte: Int)
    /// It can't be read; the sentence says why.
    case unreadable(String)

    /// The sentence for the operator.
    public var description: String {
      switch self {
      case .damaged(let path, let byte):
        "\(path) is damaged at byte \(byte) and can't be restored"
      case .unreadable(let reason): reason
      }
    }
  }

  private let path: String

  /// The file at a path.
  public init(at path: String) { self.path = path }

  /// Reads all of it as a restore would.
  ///
  /// - Parameter progress: Is told again and again how much was read, and how much there is.
  /// - Returns: What it holds.
  /// - Throws: If anything in it is not as it was written.
  public func check(
    progress: (_ done: Int, _ all: Int) -> Void = { _, _ in }
  ) throws(ReadError)
    -> Content
  {
    let content = try read(progress: progress)
    let status = content.state.status
    return Content(
      cluster: content.cluster.rawValue,
      keys: Int(clamping: status.keys),
      revision: status.revision,
      bytes: content.byteCount
    )
  }

  /// Reads all of it from the medium and compares it with its checksums, which takes no memory.
  public func verify() throws(ReadError) {
    let files = try open()
    do throws(JournalError) {
      var reader = RoostJournal.SnapshotFileReader(path, on: files, of: nil)
      while try reader.nextPiece() != nil {}
    } catch {
      throw readError(for: error)
    }
  }

  /// The state in the file, and where it stood in its cluster's log.
  package func read(
    progress: (_ done: Int, _ all: Int) -> Void = { _, _ in }
  ) throws(ReadError) -> BackupContent {
    let files = try open()
    do throws(JournalError) {
      let length = files.byteCount
      return try BackupContent(of: path, in: files) { progress($0, length) }
    } catch {
      throw readError(for: error)
    }
  }

  private func open() throws(ReadError) -> StandaloneFile {
    let file: StandaloneFile
    do throws(SystemError) {
      file = try StandaloneFile(at: path)
    } catch {
      throw .unreadable("\(path) can't be read: \(error.reason)")
    }
    let magic = Array("ROOSTSNP".utf8)
    if let start = file.read(at: 0, byteCount: min(magic.count, file.byteCount), waits: true),
      start != magic
    {
      throw .unreadable("\(path) is not a Roost backup: expected a file written by kvctl backup")
    }
    var reader = RoostJournal.SnapshotFileReader(path, on: file, of: nil)
    _ = try? reader.nextPiece()
    guard reader.label?.baseSnapshots.isEmpty ?? true else {
      throw .unreadable(
        "\(path) is no backup: it needs the files beside it in its node's directory. Make one with kvctl backup"
      )
    }
    return file
  }

  private func readError(for error: JournalError) -> ReadError {
    guard case .snapshotDamaged(let damage) = error else { return .unreadable("\(error)") }
    return .damaged(path: path, byte: damage.offset)
  }
}

/// One file, whatever name is asked for.
private final class StandaloneFile: ReadableFiles, OpenFile {
  private let file: File
  let byteCount: Int

  init(at path: String) throws(SystemError) {
    let (folder, name) = Directory.split(path)
    file = try Directory(at: folder).open(name, for: .reading)
    byteCount = try file.byteCount()
    file.dropCache()
  }

  func open(_ name: String) throws(DiskError) -> any OpenFile { self }

  func read(at offset: Int, byteCount: Int, waits: Bool) -> [UInt8]? {
    file.read(at: offset, byteCount: byteCount, waits: waits)
  }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    do throws(SystemError) {
      return try file.read(at: offset, byteCount: byteCount)
    } catch {
      throw DiskError("read", name, error)
    }
  }
}
