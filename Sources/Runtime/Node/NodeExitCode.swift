/// The exit codes of a node process.
///
/// The values follow `sysexits.h` and are stable, so service managers can rely on them.
package enum NodeExitCode {
  /// The command-line arguments are invalid.
  package static let usage: Int32 = 64
  /// The data directory is corrupt, belongs to another node, or uses a newer format.
  package static let data: Int32 = 65
  /// The listen address is unavailable, or the host isn't ready yet.
  package static let unavailable: Int32 = 69
  /// A thread or file descriptor couldn't be created.
  package static let system: Int32 = 71
  /// A disk operation failed while the node was running.
  package static let inputOutput: Int32 = 74
  /// The configuration is invalid, or the binary is too old for the cluster.
  package static let configuration: Int32 = 78
}
