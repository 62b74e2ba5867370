package import RoostJournal

/// A read-only `Disk` backed by a data directory.
package final class ReadOnlyFileDisk: Disk {
  private let files: DataFiles

  package init(at path: String) throws(DiskError) {
    files = try DataFiles(inspecting: path)
  }

  package func list() throws(DiskError) -> [String] { try files.list() }

  package func byteCount(of name: String) throws(DiskError) -> Int { try files.byteCount(of: name) }

  package func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try files.read(name, at: offset, byteCount: byteCount)
  }

  package func identity(of name: String) throws(DiskError) -> FileIdentity {
    try files.identity(of: name)
  }

  package func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    try files.waitForEarlierWrites(to: names)
  }

  package func perform(_ operation: DiskOperation) throws(DiskError) {
    throw DiskError(operation: "change", file: files.path, reason: .readOnly, code: 0)
  }

  package func submit(_ work: any DiskWork, id: UInt64) {
    preconditionFailure("cannot write to a directory opened for inspection")
  }

  package func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    preconditionFailure("cannot write to a directory opened for inspection")
  }

  package func takeCompletions() -> [DiskCompletion] { [] }
}
