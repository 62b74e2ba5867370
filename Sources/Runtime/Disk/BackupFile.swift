import RoostBase
import RoostEtcdSnapshot
import RoostJournal
import RoostPlatform
import RoostRaft
package import RoostRestore
import RoostStorage
package import RoostStore
import RoostWire

/// A backup file that can be inspected or used to bootstrap a cluster.
///
/// The file can also be the output of `etcdctl snapshot save`, from either etcd or Roost.
package struct BackupFile: Sendable {
  /// A summary of a valid backup.
  package struct Content: Equatable, Sendable {
    /// The ID of the cluster that was backed up, or 0 for a snapshot of etcd.
    package let cluster: UInt64
    /// The identity of that cluster's data, which changes with every restore, or 0 if the file has
    /// etcd's format.
    package let identity: UInt64
    /// The number of keys in the backup.
    package let keys: Int
    /// The store revision at the time of the backup.
    package let revision: UInt64
    /// The file size in bytes.
    package let bytes: Int
    /// Descriptions of the parts of an etcd snapshot that a restore wouldn't import.
    package let warnings: [String]
  }

  /// An error that prevents a backup from being restored.
  package enum ReadError: Error, Equatable, Sendable, CustomStringConvertible {
    /// The file is corrupt or truncated at the given byte offset.
    case damaged(path: String, byte: Int)
    /// The file is an etcd snapshot that is corrupt or truncated.
    case damagedSnapshot(path: String, reason: String)
    /// The file doesn't start with the header of a backup or an etcd snapshot.
    case unrecognized(path: String)
    /// The file is missing or isn't supported, as explained by the associated message.
    case unreadable(String)
    /// A system call failed, so the file may be intact.
    case readFailed(String)

    /// A human-readable description of the error.
    package var description: String {
      switch self {
      case .damaged(let path, let byte):
        "\(path) is corrupt at byte \(byte) and cannot be restored"
      case .damagedSnapshot(let path, let reason):
        "etcd snapshot \(path) is corrupt and cannot be restored: \(reason)"
      case .unrecognized(let path):
        """
        \(path) is not a Roost backup or an etcd snapshot, or its header is corrupt or truncated: \
        expected a file written by 'kvctl backup create' or 'etcdctl snapshot save'
        """
      case .unreadable(let reason), .readFailed(let reason): reason
      }
    }
  }

  private let location: String
  /// The file's name in messages.
  private let path: String

  /// Creates a handle to the backup at `path` without opening the file.
  package init(at path: String) { self.init(at: path, named: path) }

  package init(at location: String, named name: String) {
    self.location = location
    path = name
  }

  /// Validates the backup by loading it, as a restore would.
  ///
  /// Only the keys are held in memory.
  ///
  /// - Parameter progress: Called periodically with the number of bytes read and the file size.
  /// - Returns: A summary of the backup.
  /// - Throws: ``ReadError`` if the file is corrupt or unreadable.
  package func check(
    progress: (_ bytesRead: Int, _ totalBytes: Int) -> Void = { _, _ in }
  ) throws(ReadError)
    -> Content
  {
    let result = withoutActuallyEscaping(progress) { progress in
      var options = RestoreOptions()
      options.omitsValues = true
      options.progress = { progress($0.completedBytes, $0.totalBytes) }
      return Result { () throws(ReadError) in try read(options: options) }
    }
    let content = try result.get()
    let status = content.state.status
    return Content(
      cluster: content.cluster.rawValue,
      identity: content.header.metadata.membership.identity.rawValue,
      keys: Int(clamping: status.keys),
      revision: status.revision,
      bytes: content.byteCount,
      warnings: content.warnings
    )
  }

  /// The ``Content/identity`` in the file's header, or `nil` if that is unreadable.
  ///
  /// The rest of the file may be damaged.
  package var identity: UInt64? {
    guard let file = try? StandaloneFile(at: location) else { return nil }
    return try? SnapshotReader(path, in: file, of: nil).header.metadata.membership.identity.rawValue
  }

  /// Loads the backed-up state and its position in the source cluster's log.
  package func read(
    machine: (any ReplicatedMachine)? = nil,
    options: RestoreOptions
  ) throws(ReadError) -> BackupContent {
    let (file, start): (StandaloneFile, [UInt8])
    do throws(SystemError) {
      file = try StandaloneFile(at: location)
      start = try file.readStart()
    } catch {
      let message = "cannot read \(path): \(error.reason)"
      throw error.isMissing ? .unreadable(message) : .readFailed(message)
    }
    let machine = machine ?? OpaqueMachine()
    if EtcdSnapshotFormat.matches(start) { return try readSnapshot(file, machine, options) }
    // A salvage may be able to correct the magic number.
    guard start.starts(with: "ROOSTSNP".utf8) || options.salvages else {
      throw .unrecognized(path: path)
    }
    do throws(JournalError) {
      return try BackupContent(of: path, in: file, machine: machine, options: options)
    } catch {
      throw readError(for: error)
    }
  }

  private func readSnapshot(
    _ file: StandaloneFile,
    _ machine: any ReplicatedMachine,
    _ options: RestoreOptions
  ) throws(ReadError) -> BackupContent {
    do throws(EtcdSnapshotError) {
      return try .load(etcdSnapshot: path, in: file, machine: machine, options: options)
    } catch {
      switch error {
      case .corrupt(let reason): throw .damagedSnapshot(path: path, reason: reason)
      case .readFailed(let reason): throw .readFailed(reason)
      case .unsupported(let reason):
        throw .unreadable("etcd snapshot \(path) cannot be restored: \(reason)")
      }
    }
  }

  private func readError(for error: JournalError) -> ReadError {
    if case .disk = error { return .readFailed("\(error)") }
    guard case .corruptSnapshot(let corruption) = error else { return .unreadable("\(error)") }
    return .damaged(path: path, byte: corruption.offset)
  }
}

/// A `ReadableFiles` adapter that resolves every name to the same file.
private final class StandaloneFile: ReadableFiles {
  private let file: File
  private let byteCount: Int

  init(at path: String) throws(SystemError) {
    let (directory, name) = Directory.split(path)
    file = try Directory(at: directory).open(name, for: .reading)
    byteCount = try file.byteCount()
    file.dropCache()
  }

  /// Returns enough of the file to recognize its format.
  func readStart() throws(SystemError) -> [UInt8] { try file.read(at: 0, byteCount: 20) }

  func status(of name: String) -> FileStatus { FileStatus(byteCount: byteCount, identity: nil) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    do throws(SystemError) {
      return try file.read(at: offset, byteCount: byteCount)
    } catch {
      throw DiskError("read", name, error)
    }
  }
}
