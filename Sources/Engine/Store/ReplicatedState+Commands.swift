import RoostBase
import RoostWire

/// Command decoding and dispatch.
extension ReplicatedState {
  /// The features at the log's level, with which every part of an entry must be read.
  ///
  /// Older members may be applying the same entry. If this one could read more of a request than
  /// they do, it might execute the request or find a different error in it.
  var logFeatures: Features { Features(level: level, additions: features.additions) }

  /// Returns the kind of an encoded command, or `nil` if it is empty or unknown at the log's level.
  func kind(of command: borrowing Span<UInt8>) -> CommandKind? {
    command.isEmpty ? nil : logFeatures.kind(command[0])
  }

  /// Decodes a command at the log's level.
  func decodeCommand(_ bytes: borrowing Span<UInt8>) throws(WireError) -> Command {
    var input = bytes.extracting(...)
    let command = try Command(decoding: &input, with: logFeatures)
    try input.expectEnd()
    return command
  }

  /// Decodes, authorizes, and executes a command, then appends its reply or error.
  mutating func execute(
    _ bytes: Span<UInt8>,
    by caller: Caller,
    into output: inout AppliedOutput
  ) {
    let start = output.replyBytes.count
    let audit = beginAudit(of: bytes, by: caller.credential, level: output.auditLevel)
    defer { if let audit { finishAudit(audit, of: bytes, replyStart: start, into: &output) } }
    let firstChange = keyspace.changes.nextPosition
    defer { if locks.claimWaiterCount > 0 { offerKeys(createdFrom: firstChange, into: &output) } }
    do throws(WireError) {
      if putFastPath(bytes, by: caller.principal, into: &output.replyBytes) { return }
      // Decoding and authorizing take an allocation or a lookup for every few bytes, except in
      // large values. Only a transaction can have many such fields.
      let isTransaction = kind(of: bytes)?.traits.cost == .transaction
      commandWork.charge(steps: min(bytes.count, isTransaction ? 3 << 17 : 1 << 16) / 4)
      let command = try decodeCommand(bytes)
      do throws(Failure) {
        try authorize(command, for: caller.principal)
        try executeWithBugInjection(command, by: caller, into: &output)
      } catch {
        output.replyBytes.removeSubrange(start...)
        error.encode(into: &output.replyBytes)
      }
    } catch {
      let sizeError: ErrorCode = error == .transactionTooLarge ? .tooManyOperations : .tooLarge
      output.fail(error.isTooLarge ? sizeError : .malformed)
    }
  }

  /// Executes a command that has no sequence number, rejecting it unless it is idempotent.
  mutating func executeIdempotent(
    _ bytes: Span<UInt8>,
    by caller: Caller,
    into output: inout AppliedOutput
  ) {
    // `configure` isn't idempotent, but the leader uses it to set the quota that the voters can
    // support. The leader doesn't retry those commands, so they need no deduplication.
    let isLeaderChange = kind(of: bytes) == .configure && caller.credential == .owner
    guard kind(of: bytes)?.traits.isRenewal == true || isLeaderChange else {
      return output.fail(.malformed)
    }
    execute(bytes, by: caller, into: &output)
  }

  /// Executes a put without options directly from its encoded bytes.
  ///
  /// This is the most common command, so it avoids allocating arrays for the key and value. Returns
  /// `false` if the command needs the general path, as does any put that might fill the store.
  private mutating func putFastPath(
    _ input: Span<UInt8>,
    by principal: Principal,
    into output: inout [UInt8]
  ) -> Bool {
    guard KeyCommandLayout.isPut(input), KeyCommandLayout.flags(of: input) == 0 else {
      return false
    }
    guard locks.bindings.count == 0,
      !settings.hasNoSpaceAlarm,
      storageUsage &+ 2 &* UInt64(input.count) &+ 256 < settings.quota &- storageReserve
    else { return false }
    guard let keyRange = KeyCommandLayout.keyRange(in: input),
      (1...CommandLimits.keyByteCount).contains(keyRange.count)
    else { return false }
    let key = input.extracting(keyRange)
    if !principal.isUnrestricted {
      guard let userIndex = principal.userIndex else { return false }
      guard users.canWrite(userIndex, key) else { return false }
    }
    var value = input.extracting(droppingFirst: keyRange.upperBound)
    guard let valueLength = try? value.read(UInt32.self), valueLength == value.count,
      value.count <= CommandLimits.valueByteCount
    else { return false }
    keyspace.begin(at: time)
    let result = keyspace.put(key, value, lease: .zero)
    if result.previousLease == .zero { keyspace.commit() } else { commit() }
    result.encode(into: &output)
    return true
  }

  mutating func execute(
    _ command: Command,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    stepsLeft = limits.cleanupSteps
    defer { commandWork.charge(keys: 4 * max(limits.cleanupSteps - stepsLeft, 0)) }
    switch command {
    case .operation(let operation):
      if settings.hasNoSpaceAlarm, operation.mayGrowStore { throw Self.noSpaceAlarmFailure }
      let fences = try execute(operation, by: caller, into: &output.replyBytes)
      unlock(fences, into: &output)
    case .openSession(let open): try self.openSession(open, by: caller, into: &output)
    case .keepAlive:
      try keepAlive(caller)
      output.reply(.done)
    case .keepAliveWithGrants(let tokens):
      try keepAlive(caller)
      output.reply(.grants(statuses(ofGrants: tokens.lazy.map(LockToken.init), for: caller)))
    case .closeSession: try closeSession(caller, into: &output)
    case .outcome(let outcome): try reportOutcome(outcome, into: &output)
    case .grantLease(let ttl): try grantLease(ttl: ttl, by: caller, into: &output)
    case .renewLeases(let ids):
      try renewLeases(ids.lazy.map(LeaseNumber.init), by: caller, into: &output)
    case .grantNamedLease(let id, let ttl):
      try grantLease(ttl: ttl, customID: LeaseNumber(id), by: caller, into: &output)
    case .revokeLease(let id): try revokeLease(LeaseNumber(id), by: caller, into: &output)
    case .acquire(let acquire): try self.acquire(acquire, by: caller, into: &output)
    case .release(let release): try self.release(release, by: caller, into: &output)
    case .cancelAcquire(let sequence):
      try cancelAcquire(sequence, by: caller, into: &output)
    case .renewGrant(let fence):
      try keepAlive(holder(of: fence, for: caller))
      output.reply(.done)
    case .releaseGrant(let fence): try closeSession(holder(of: fence, for: caller), into: &output)
    case .forceRelease(let name, let token):
      try forceRelease(name, through: LockToken(token), into: &output)
    case .bindPrefix(let bind):
      try requireStorageSpace(for: caller.principal)
      try self.bind(bind, into: &output)
    case .unbindPrefix(let prefix): unbind(prefix, into: &output)
    case .compact(let revision): try compact(to: revision, into: &output)
    case .machine(let command): try applyToMachine(command, by: caller, into: &output)
    case .machineTransaction(let command, let transaction):
      try applyToMachine(command, with: transaction, by: caller, into: &output)
    case .compactOnce(let revision): try compactOnce(to: revision, into: &output)
    case .configure(let setting, let value):
      try configure(setting, to: value, by: caller, into: &output)
    case .setAlarm(let alarm, let isActive): try setAlarm(alarm, isActive: isActive, into: &output)
    case .user(let change): try self.applyUserChange(change, by: caller, into: &output)
    }
  }

  /// Raises the oldest readable revision, leaving older history to be freed incrementally.
  private mutating func compact(
    to revision: Revision,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard revision <= keyspace.revision else {
      throw Failure(.futureRevision, detail: keyspace.revision)
    }
    keyspace.compact(to: revision)
    output.reply(.done)
  }

  /// Compacts history, failing if a client has already compacted to this revision or a later one.
  private mutating func compactOnce(
    to revision: Revision,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard revision > keyspace.compactedRevision else {
      throw Failure(.compacted, detail: keyspace.compactedRevision)
    }
    guard revision <= keyspace.revision else {
      throw Failure(.futureRevision, detail: keyspace.revision)
    }
    keyspace.compactOnce(to: revision)
    output.reply(.done)
  }
}
