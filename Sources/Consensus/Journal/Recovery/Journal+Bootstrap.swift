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
}
