/// The certificates in use, whose files may be exchanged at any time.
///
/// Connections that are there go on with those they began with; new ones get the newest that fit together.
package struct TLSCertificates: Sendable {
  private let paths: TLSFiles.Paths
  /// What the contexts were made of.
  private var files: TLSFiles
  /// For connections to others.
  package private(set) var dialing: TLSContext
  /// For connections of others; nil for a side that takes none.
  package private(set) var accepting: TLSContext?

  /// Reads the files; `accepting` is the rule for those who connect, and nil for a side that only makes connections.
  package init(
    _ paths: TLSFiles.Paths,
    accepting: TLSContext.Side? = nil
  ) throws(TLSError) {
    self.paths = paths
    files = try TLSFiles(paths)
    dialing = try TLSContext(files, for: .dialing)
    self.accepting = try accepting.map { (side) throws(TLSError) in
      try TLSContext(files, for: side)
    }
  }

  /// Looks at the files again, and answers whether there were new ones, which are used from now on.
  ///
  /// What can't be used changes nothing.
  package mutating func refresh() throws(TLSError) -> Bool {
    let newest = try TLSFiles(paths)
    guard newest != files else { return false }
    let dialing = try TLSContext(newest, for: .dialing)
    accepting = try accepting.map { (old) throws(TLSError) in
      try TLSContext(newest, for: old.side)
    }
    self.dialing = dialing
    files = newest
    return true
  }
}
