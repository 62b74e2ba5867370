import RoostBase
package import RoostRaft
package import RoostStore
import RoostWire

extension AdminRequest {
  /// Returns a record that attributes an authorized request to its user.
  ///
  /// The log entries that the request leads to don't identify the user.
  func auditRecord(by actor: AuditRecord.Actor) -> AuditRecord {
    let action: String
    var subjects: [String] = []
    switch self {
    case .change(let change):
      action = "member.change"
      subjects = change.updates.map { describeMember($0.id, "\($0.targetRole)", at: $0.address) }
    case .transferLeadership(let member, _):
      action = "leader.transfer"
      if member != .zero { subjects = ["\(member)"] }
    case .holdLevel(let isHeld, _): action = isHeld ? "featureLevel.hold" : "featureLevel.release"
    case .replaceMember(let member):
      action = "member.replace"
      subjects = ["\(member.id)"]
    }
    var record = AuditRecord(by: actor, action, subjects.map { Array($0.utf8) })
    record.outcome = "requested"
    return record
  }
}

extension LogEntry {
  /// The record of a membership or feature level change, or `nil` for other entries.
  package var auditRecord: AuditRecord? {
    if kind == .level, let change = try? LevelChange(decodingAll: payload) {
      let action = change.isHeld ? "featureLevel.hold" : "featureLevel.set"
      return AuditRecord(at: index, action, [Array("\(change.level)".utf8)])
    }
    guard let membership else { return nil }
    let members = membership.members.map {
      Array(describeMember($0.id, "\($0.targetRole)", at: $0.contact).utf8)
    }
    var record = AuditRecord(at: index, "membership.set", members)
    if membership.phase != .settled { record.outcome = "inProgress" }
    return record
  }
}

private func describeMember(_ id: NodeID, _ role: String, at address: [UInt8]) -> String {
  "\(id) \(role)" + (address.isEmpty ? "" : " at \(String(decoding: address, as: UTF8.self))")
}
