import RoostWire
import Testing

@Suite struct ErrorNameTests {
  /// Clients depend on these pairs, so existing entries must never change.
  private static let published = """
    1=malformed 2=unsupported 3=tooLarge 4=sessionExpired 5=alreadyAcknowledged 6=windowExceeded
    7=sessionRequired 8=tooManySessions 9=oneShotExpired 10=oneShotTooFarAhead 11=overloaded
    12=replyTooLarge 13=conditionFailed 14=fenced 15=fenceRequired 16=leaseNotFound
    17=invalidTTL 18=notANumber 19=numberOverflow 20=compacted 21=futureRevision 22=lockNotHeld
    23=lockBusy 24=lockTimedOut 25=lockCancelled 26=deadlock 27=lockAlreadyHeld 28=lockModeMismatch
    29=tooManyOperations 30=nestedTooDeep 31=requestAborted 32=permissionDenied 33=limitReached
    34=storedReplyLimit 36=leaseExists 37=notAuthenticated
    38=invalidAuthConfiguration 39=quotaExceeded 40=storageQuotaExceeded
    42=idempotencyKeyReused 43=invalidSetting 44=sessionNotOwned
    100=notLeader 101=noQuorum 102=timedOut
    103=shuttingDown 104=leadershipLost 105=diskFull 106=replicaTooStale 107=diverged
    108=wrongCluster 109=versionMismatch 110=busy 111=notMember 112=membershipChangeInProgress
    113=membershipVersionMismatch 114=wouldLoseQuorum 115=memberInUse 116=invalidMembership
    117=noTransferTarget 118=memberUpgradeRequired 119=rateLimited 120=outOfMemory
    122=halted 124=connectionQuotaExceeded 125=peerTLSRequired 126=clusterStateChanged
    """

  @Test func namesAndNumbersAreStable() {
    let expected = Self.published.split(whereSeparator: \.isWhitespace).map(String.init)
    #expect(ErrorCode.allCases.map { "\($0.rawValue)=\($0.name)" } == expected)
  }
}
