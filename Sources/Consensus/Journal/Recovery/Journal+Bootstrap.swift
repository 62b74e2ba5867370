extension Journal {
  /// Returns whether the directory already contains a journal.
  ///
  /// Throws if the directory can't be listed or a journal replacement was interrupted.
  package static func exists(on disk: any Disk) throws(JournalError) -> Bool {
    let names = try mapDiskError { () throws(DiskError) in try disk.list() }
    if names.contains(FileName.identity) { return true }
    guard !names.contains(where: FileName.isRestored) else { throw .replacementInterrupted }
    return false
  }

  /// Returns the total size of the segment files, an upper bound on the log that startup replays.
  package static func logByteCount(on disk: any Disk) throws(JournalError) -> Int {
    try mapDiskError { () throws(DiskError) in
      var total = 0
      for name in try disk.list() where FileName.segmentNumber(name) != nil {
        total += try disk.byteCount(of: name)
      }
      return total
    }
  }
}
