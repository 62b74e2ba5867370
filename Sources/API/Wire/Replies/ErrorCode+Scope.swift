extension ErrorCode {
  /// What an error reveals about the other attempts at the same request.
  ///
  /// A code must never be used both for a stored result and for a rejection before deduplication.
  package enum Scope: Hashable, Sendable {
    /// The result of a command, which every attempt with its request ID receives.
    case storedResult
    /// The leader's decision on an admin request, which it makes only if no attempt has succeeded.
    case adminResult
    /// The failure of one attempt, for a reason that usually passes.
    case transientRejection
    /// The failure of one attempt, for a reason that a retry can't be expected to outlast.
    case permanentRejection
  }

  /// The error's scope.
  ///
  /// This switch must not have a default case, so that a new code has to be classified.
  package var scope: Scope {
    switch self {
    // These depend only on the request's bytes, so it doesn't matter where they are detected.
    case .malformed, .tooLarge: .storedResult
    case .sessionRequired, .tooManySessions, .replyTooLarge, .conditionFailed, .fenced,
      .fencingTokenRequired, .leaseNotFound, .invalidTTL, .notANumber, .numberOverflow, .compacted,
      .futureRevision, .lockNotHeld, .lockBusy, .lockTimedOut, .lockCancelled, .deadlock,
      .lockAlreadyHeld, .lockModeMismatch, .tooManyOperations, .nestedTooDeep, .requestAborted,
      .permissionDenied, .limitReached, .leaseExists, .invalidAuthConfiguration, .quotaExceeded,
      .storageQuotaExceeded, .idempotencyKeyReused, .invalidSetting:
      .storedResult
    case .membershipChangeInProgress, .wouldLoseQuorum, .memberInUse, .invalidMembership,
      .noTransferTarget:
      .adminResult
    case .windowExceeded, .oneShotTooFarAhead, .overloaded, .storedReplyLimit, .notLeader,
      .noQuorum, .timedOut, .shuttingDown, .leadershipLost, .diskFull, .replicaTooStale, .diverged,
      .busy, .notMember, .rateLimited, .outOfMemory, .halted, .connectionQuotaExceeded:
      .transientRejection
    case .unsupported, .sessionExpired, .alreadyAcknowledged, .oneShotExpired, .notAuthenticated,
      .sessionNotOwned, .wrongCluster, .versionMismatch, .membershipVersionMismatch,
      .memberUpgradeRequired, .peerTLSRequired, .clusterStateChanged:
      .permanentRejection
    }
  }

  /// Returns whether the error proves that no attempt at a request of this kind has had an effect.
  package func isDefinite(for kind: FrameKind) -> Bool {
    scope == (kind == .admin ? .adminResult : .storedResult)
  }

  /// The code that applications see.
  ///
  /// Some rejections have a code of their own only so that retries can tell them from a result.
  package var reported: ErrorCode {
    switch self {
    case .sessionNotOwned: .permissionDenied
    case .connectionQuotaExceeded: .quotaExceeded
    case .peerTLSRequired: .invalidAuthConfiguration
    default: self
    }
  }
}

extension Failure {
  /// The failure that applications see, which has the code's ``ErrorCode/reported`` counterpart.
  package var reported: Failure {
    guard code.reported != code else { return self }
    return Failure(code.reported, bytes: bytes.isEmpty ? Array(code.message.utf8) : bytes)
  }
}
