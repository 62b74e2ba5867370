/// A set of TLS contexts that can be reloaded when the certificate files change.
///
/// Existing connections keep their original context. New connections use the most recent valid set
/// of files.
package struct TLSCertificates: Sendable {
  private let paths: TLSFiles.Paths
  /// The file contents that the current contexts were built from.
  private var files: TLSFiles
  /// The context for outbound connections.
  package private(set) var clientContext: TLSContext
  /// The context for inbound connections, or `nil` for a client.
  package private(set) var serverContext: TLSContext?

  /// Loads the certificate files, creating a server context only if `accepting` is provided.
  package init(
    _ paths: TLSFiles.Paths,
    accepting: TLSContext.Side? = nil
  ) throws(TLSError) {
    self.paths = paths
    files = try TLSFiles(paths)
    clientContext = try Self.makeContext(files, for: .dialing)
    self.serverContext = try accepting.map { (side) throws(TLSError) in
      try Self.makeContext(files, for: side)
    }
  }

  /// Reloads the files and returns whether they changed.
  ///
  /// If the new files are invalid, this throws an error and keeps the current contexts.
  package mutating func refresh() throws(TLSError) -> Bool {
    guard try TLSFiles(paths) != files else { return false }
    self = try TLSCertificates(paths, accepting: serverContext?.side)
    return true
  }

  /// Creates a context, unless its chain would fail the peers' ``HandshakeScreen``.
  private static func makeContext(
    _ files: TLSFiles,
    for side: TLSContext.Side
  ) throws(TLSError) -> TLSContext {
    let context = try TLSContext(files, for: side)
    guard let path = files.certificate?.path else { return context }
    var screen = HandshakeScreen()
    let loader = TLSLoader(library: context.library)
    do throws(TLSError) {
      try screen.check(chain: loader.presentedChain(of: context.context))
    } catch {
      throw TLSError("peers would reject \(path): \(error)")
    }
    return context
  }
}
