extension Journal {
  /// Whether a journal was made in the directory before; if not, opening makes one.
  ///
  /// - Throws: Also if one is being put in the place of another, which was interrupted.
  package static func exists(on disk: any Disk) throws(JournalError) -> Bool {
    let names = try attempt { () throws(DiskError) in try disk.list() }
    if names.contains(FileName.identity) { return true }
    guard !names.contains(where: FileName.isRestored) else { throw .replacementUnfinished }
    return false
  }
}
