import RoostBase
package import RoostRaft
package import RoostStore
import RoostWire

/// Audit records for applied entries and admin requests.
extension Replica {
  /// The changes to report in ``ReplicaEffects/auditRecords``.
  package var auditLevel: AuditLevel {
    get { applier.auditLevel }
    set { applier.auditLevel = newValue }
  }

  /// Emits the records of the last step of applying an entry.
  func emitAuditRecords(of entry: LogEntry, isFinished: Bool, into effects: inout ReplicaEffects) {
    guard auditLevel != .off else { return }
    effects.auditRecords += applier.output.auditRecords
    if isFinished, let record = entry.auditRecord { effects.auditRecords.append(record) }
  }

  /// Emits a record that attributes an authorized admin request to its user.
  ///
  /// The log entries that the request leads to don't identify the user.
  func audit(
    _ request: AdminRequest,
    by credential: Credential,
    into effects: inout ReplicaEffects
  ) {
    guard auditLevel != .off else { return }
    let action: String
    var subjects: [String] = []
    switch request {
    case .change(let change):
      action = "change members"
      subjects = change.updates.map { describeMember($0.id, "\($0.targetRole)", at: $0.address) }
    case .transferLeadership(let member):
      action = "transfer leadership"
      if member != .zero { subjects = ["\(member)"] }
    case .holdLevel(let isHeld): action = isHeld ? "hold level" : "release level"
    case .replaceMember(let member): (action, subjects) = ("replace member", ["\(member.id)"])
    }
    let actor = state.auditActor(for: credential)
    var record = AuditRecord(by: actor, action, subjects.map { Array($0.utf8) })
    record.outcome = "requested"
    effects.auditRecords.append(record)
  }
}

extension LogEntry {
  /// The record of a membership or feature level change, or `nil` for other entries.
  package var auditRecord: AuditRecord? {
    if kind == .level, let change = try? LevelChange(decodingAll: payload) {
      let action = change.isHeld ? "hold level" : "set level"
      return AuditRecord(at: index, action, [Array("\(change.level)".utf8)])
    }
    guard let membership else { return nil }
    let members = membership.members.map {
      Array(describeMember($0.id, "\($0.targetRole)", at: $0.contact).utf8)
    }
    var record = AuditRecord(at: index, "set members", members)
    if membership.phase != .settled { record.outcome = "in progress" }
    return record
  }
}

private func describeMember(_ id: NodeID, _ role: String, at address: [UInt8]) -> String {
  "\(id) \(role)" + (address.isEmpty ? "" : " at \(String(decoding: address, as: UTF8.self))")
}
