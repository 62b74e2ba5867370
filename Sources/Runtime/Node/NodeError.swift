import RoostDisk
import RoostJournal
import RoostPlatform

/// An error that prevents a node from starting or continuing to run.
public struct NodeError: Error, Sendable, Hashable, CustomStringConvertible {
  /// The categories of node errors.
  @nonexhaustive
  public enum Code: String, Sendable, CaseIterable {
    /// The configuration or an argument is invalid.
    case configuration
    /// The node can't listen on its address.
    case listen
    /// The host's clock, network, or name server isn't ready, so a later start may succeed.
    case hostNotReady
    /// The data directory or backup is missing, corrupt, or belongs to another node.
    case storage
    /// A disk operation failed, which may succeed after a restart.
    case disk
    /// The log contains entries that require a newer version of Roost.
    case outdated
    /// A system call failed for another reason, such as running out of threads or file descriptors.
    case system
    /// The node has stopped, so it can't perform the call.
    case stopped
    /// A sequence of applied commands can't continue without a gap.
    case missedCommands
  }

  /// The category of the error.
  public let code: Code
  /// A human-readable error message.
  ///
  /// A message may name an option of `kvd`. ``NodeConfiguration`` lists the property for each one.
  public let description: String
  /// Whether `kvd` reports the error as a mistake in its command line.
  package var isUsageError = false
  /// The names of the options whose values caused the error.
  var options: [String] = []

  static let stopped = Self(code: .stopped, description: "the node has stopped")

  package static func usage(_ message: String) -> Self {
    Self(code: .configuration, description: message, isUsageError: true)
  }

  package static func configuration(_ text: String) -> Self {
    Self(code: .configuration, description: text)
  }
  package static func disk(_ text: String) -> Self { Self(code: .disk, description: text) }
  package static func system(_ text: String) -> Self { Self(code: .system, description: text) }
  package static func hostNotReady(_ text: String) -> Self {
    Self(code: .hostNotReady, description: text)
  }
  static func listen(_ text: String) -> Self { Self(code: .listen, description: text) }
  static func storage(_ text: String) -> Self { Self(code: .storage, description: text) }
  static func outdated(_ text: String) -> Self { Self(code: .outdated, description: text) }
  static func missedCommands(_ text: String) -> Self {
    Self(code: .missedCommands, description: text)
  }

  func caused(by options: String...) -> Self {
    var error = self
    error.options = options
    return error
  }
}

/// The classification of errors in reading or writing a node's files.
///
/// Only data that is missing or wrong causes ``NodeError/Code/storage``. A supervisor gives up
/// after that error, but a failed system call may succeed at the next start.
extension NodeError {
  init(_ cause: JournalError, _ message: String) {
    switch cause {
    case .disk(let error): self.init(error, message)
    case .ownerMismatch, .newerFormat, .corruptIdentity, .copiedDirectory, .identityMissing,
      .replacementInterrupted, .misnamedSegment, .corruptSnapshot,
      .unusableState, .inconsistentData, .unrecoverableCorruption:
      self = .storage(message)
    }
  }

  init(_ cause: DiskError, _ message: String) {
    switch cause.reason {
    case .notFound: self = .storage(message)
    case .failed where cause.isResourceShortage: self = .system(message)
    case .noSpace, .readOnly, .permissionDenied, .locked, .writesInFlight, .checksumMismatch,
      .failed:
      self = .disk(message)
    }
  }

  init(_ cause: SystemError, _ message: String) {
    self.init(DiskError(cause.operation, "", cause), message)
  }
}
