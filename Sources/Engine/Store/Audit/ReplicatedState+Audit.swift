import RoostBase
package import RoostWire

/// The facts about a command that must be captured before it executes.
struct PendingAudit: Sendable {
  /// The caller, which the command itself may remove.
  let actor: AuditRecord.Actor
  let kind: CommandKind
  let firstChange: UInt64
}

/// Audit records for the commands that take effect.
///
/// Failed commands and retries that return a cached reply change nothing, so they have no record.
extension ReplicatedState {
  /// The length at which key and lock names are truncated.
  private static let maxAuditedNameLength = 256

  /// Returns the user that a credential's actions are attributed to.
  package func auditActor(for credential: Credential) -> AuditRecord.Actor {
    credential == .owner ? .owner : userName(of: credential).map { .user($0) } ?? .nobody
  }

  /// Prepares to audit an encoded command, or returns `nil` if `level` doesn't cover it.
  @inline(__always)
  func beginAudit(
    of command: borrowing Span<UInt8>,
    by credential: Credential,
    level: AuditLevel
  ) -> PendingAudit? {
    guard level != .off, let kind = kind(of: command),
      level == .writes || kind.traits.isAdministrative
    else { return nil }
    return PendingAudit(
      actor: auditActor(for: credential),
      kind: kind,
      firstChange: keyspace.changes.nextPosition
    )
  }

  /// Appends a record for a command that has just executed, unless it failed or had no effect.
  ///
  /// If the command is pending and may still fail, the record is deferred until it completes.
  mutating func finishAudit(
    _ audit: PendingAudit,
    of command: borrowing Span<UInt8>,
    replyStart: Int,
    into output: inout AppliedOutput
  ) {
    if pendingOperation != nil, pendingOperation?.range == nil {
      pendingOperation?.audit = audit
      return
    }
    var record = AuditRecord(at: appliedIndex, by: audit.actor, audit.kind.auditAction)
    if let range = pendingOperation?.range {
      // The deletion runs later and can't fail. Its keys are too many to list.
      let count = keyspace.tree.liveCount(from: range.start.span, to: range.end)
      guard count > 0 else { return }
      record.subjects = [range.start] + (range.end.map { [$0] } ?? [])
      record.revision = keyspace.pendingRevision
      record.count = count
    } else if keyspace.changes.nextPosition > audit.firstChange {
      // Ranges can change more keys than are worth listing.
      let changes = audit.firstChange..<keyspace.changes.nextPosition
      record.subjects = changes.prefix(CommandLimits.maxTransactionSize).map(auditedKey)
      if changes.count > record.subjects.count { record.count = changes.count }
      record.revision = keyspace.revision
    } else {
      guard output.replyBytes[replyStart...].starts(with: [0, 0]),
        !ReplyWriter.isFailedTransaction(at: replyStart, in: output.replyBytes),
        describe(command, of: audit.kind, in: &record)
      else { return }
    }
    output.auditRecords.append(record)
  }

  /// Appends one record for each lease or session whose keys were deleted by a timer.
  func auditExpirations(from firstChange: UInt64, into output: inout AppliedOutput) {
    var lastRevision: Revision?
    for position in firstChange..<keyspace.changes.nextPosition {
      let revision = keyspace.changes.revisionAndTime(of: position).revision
      if revision != lastRevision {
        var record = AuditRecord(at: appliedIndex, "key.expire")
        record.revision = revision
        output.auditRecords.append(record)
        lastRevision = revision
      }
      output.auditRecords[output.auditRecords.count - 1].subjects.append(auditedKey(position))
    }
  }

  private func auditedKey(_ position: UInt64) -> [UInt8] {
    Array(keyspace.changes.key(at: position).prefix(Self.maxAuditedNameLength))
  }

  /// Fills in the record of a command that changed no keys, or returns `false` if it needs none.
  private func describe(
    _ bytes: borrowing Span<UInt8>,
    of kind: CommandKind,
    in record: inout AuditRecord
  ) -> Bool {
    switch kind {
    case .machine, .machineTransaction, .compact, .compactOnce: return true
    case .acquire: break
    default: guard kind.traits.isAdministrative else { return false }
    }
    switch try? decodeCommand(bytes) {
    case .acquire(let acquire):
      record.subjects = acquire.targets.map { Array($0.name.prefix(Self.maxAuditedNameLength)) }
    case .forceRelease(let name, _), .unbindPrefix(let name): record.subjects = [name]
    case .bindPrefix(let bind): record.subjects = [bind.prefix, bind.lock]
    case .configure(let setting, let value):
      guard ClusterSetting.configurable.contains(setting) else { return false }
      record.subjects = [Array(setting.name.utf8), Array("\(value)".utf8)]
    case .setAlarm(let alarm, let isActive):
      record.action = isActive ? "alarm.activate" : "alarm.disarm"
      record.subjects = [Array(alarm.kind.name.utf8), Array("\(alarm.member)".utf8)]
    case .user(.set(let name, let rules)):
      record.subjects = [name] + rules.map { Array("\($0)".utf8) }
    case .user(.changeRules(let name, let added, let removed)):
      let changes = removed.map { "-\($0)" } + added.map { "+\($0)" }
      record.subjects = [name] + changes.map { Array($0.utf8) }
    case .user(.remove(let name)), .user(.setPassword(let name, _, _)): record.subjects = [name]
    case .user(.addToken(let name, let label, _, _)), .user(.removeToken(let name, let label)):
      record.subjects = [name, label]
    case .user(.setAuthEnabled(let isEnabled, _)):
      record.action = isEnabled ? "auth.enable" : "auth.disable"
    default: break
    }
    return true
  }
}

extension CommandKind {
  /// The command's name in the audit log.
  package var auditAction: String {
    switch self {
    case .put, .update, .enqueue: "key.put"
    case .delete: "key.delete"
    case .deleteRange: "key.deleteRange"
    case .get, .range: "key.get"
    case .transaction, .completeTransaction: "key.transaction"
    case .openSession: "session.open"
    case .keepAlive, .keepAliveWithGrants: "session.renew"
    case .closeSession: "session.close"
    case .outcome: "session.getOutcome"
    case .grantLease, .grantNamedLease: "lease.grant"
    case .renewLeases: "lease.renew"
    case .revokeLease: "lease.revoke"
    case .acquire: "lock.acquire"
    case .release, .unlock, .releaseGrant, .cancelAcquire: "lock.release"
    case .renewGrant: "lock.renew"
    case .forceRelease: "lock.forceRelease"
    case .bindPrefix: "prefix.bind"
    case .unbindPrefix: "prefix.unbind"
    case .compact, .compactOnce: "history.compact"
    case .configure: "setting.set"
    case .setAlarm: "alarm.set"
    case .machine, .machineTransaction: "stateMachine.apply"
    case .setUser: "user.set"
    case .removeUser: "user.remove"
    case .addToken: "token.create"
    case .removeToken: "token.revoke"
    case .setPassword: "user.setPassword"
    case .changeUserRules: "user.changeRules"
    case .setAuthEnabled: "auth.set"
    }
  }
}
