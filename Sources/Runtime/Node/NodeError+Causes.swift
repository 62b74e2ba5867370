import RoostDisk
import RoostJournal
import RoostPlatform

/// The classification of errors in reading or writing a node's files.
///
/// Only data that is missing or wrong causes ``NodeError/storage(_:)``. A supervisor gives up after
/// that error, but a failed system call may succeed at the next start.
extension NodeError {
  init(_ cause: JournalError, _ message: String) {
    switch cause {
    case .disk(let error): self.init(error, message)
    case .ownerMismatch, .newerFormat, .corruptIdentity, .copiedDirectory, .identityMissing,
      .replacementInterrupted, .timeBeforeArchiveStart, .misnamedSegment, .corruptSnapshot,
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
