import RoostBase
import RoostReplica
package import RoostStore
import RoostWire

/// A record for the driver to append to the audit log.
package struct AuditLine: Sendable {
  package let record: AuditRecord
  /// Whether the record belongs in the file of rejections.
  package var isRejection = false
  /// The client's IP address, if it has one.
  package var address: String?
}

/// The audit log's sources. Changes come from the replica, as it applies entries.
extension Server {
  mutating func routeAuditRecords() {
    guard !effects.auditRecords.isEmpty else { return }
    for record in effects.auditRecords { steps.append(.audit(AuditLine(record: record))) }
    effects.auditRecords = []
  }

  /// Records a client's action that doesn't go through the log, such as starting a backup.
  mutating func recordAction(_ action: String, to client: ClientTicket) {
    let record = AuditRecord(by: replica.state.auditActor(for: client.credential), action)
    let id = ConnectionID(token: client.connection)
    steps.append(.audit(AuditLine(record: record, address: address(of: id))))
  }

  /// Returns a client's IP address, or `nil` if it has none or has disconnected.
  func address(of id: ConnectionID) -> String? { hasConnection(id) ? connections[id].address : nil }

  /// Records that a snapshot from the leader replaced the entries after `index`.
  mutating func recordSkippedEntries(after index: LogIndex) {
    let gap = "entries \(index.rawValue + 1) to \(replica.applied) were not applied on this node"
    effects.auditRecords.append(
      AuditRecord(at: replica.applied, "snapshot.install", [Array(gap.utf8)])
    )
  }

  /// Records that a client has started to use a credential, subject to rate limiting.
  mutating func recordLogin(with credential: Credential, on id: ConnectionID) {
    guard let name = replica.state.userName(of: credential) else { return }
    let login = AuditThrottle.Event(
      address: address(of: id),
      subject: replica.state.tokenLabel(of: credential),
      actor: .user(name),
      action: "auth.login"
    )
    if let line = logins.line(for: login, now: now) { steps.append(.audit(line)) }
  }

  /// Records a failed login or another rejected request, subject to rate limiting.
  ///
  /// Call this method before closing the connection, so that the record includes its address.
  ///
  /// - Returns: Whether the rejection got its own line, instead of being counted in a summary.
  @discardableResult
  mutating func recordRejection(
    action: String,
    code: ErrorCode,
    credential: Credential,
    reason: String? = nil,
    on id: ConnectionID
  ) -> Bool {
    let actor = replica.state.auditActor(for: credential)
    let isUnknown = actor == .nobody && credential != .none
    let rejection = AuditThrottle.Event(
      address: address(of: id),
      code: code,
      subject: (isUnknown ? "unknown token or certificate" : reason).map { Array($0.utf8) },
      actor: actor,
      action: action
    )
    guard let line = rejections.line(for: rejection, now: now) else { return false }
    steps.append(.audit(line))
    return true
  }

  /// Logs why a connection is being closed, and records a rejection if its peer is a stranger.
  ///
  /// Call this method before closing the connection, so that both include its address.
  mutating func reportClosure(of id: ConnectionID, because reason: String) {
    let text = "closing connection: \(reason)"
    guard !connections[id].admission.isMember else { return logThrottled(.info, text, about: id) }
    guard connections[id].admission.isStranger else {
      return logThrottled(.info, text, about: id, from: "users")
    }
    recordRejection(
      action: "connection.open",
      code: .notAuthenticated,
      credential: .none,
      reason: reason,
      on: id
    )
    logThrottled(.info, text, about: id, from: "strangers")
  }

  /// Records a reply if it reports that the user lacks a permission.
  mutating func recordIfDenied(_ reply: borrowing Span<UInt8>, to client: ClientTicket) {
    guard ErrorCode(in: reply)?.reported == .permissionDenied else { return }
    let kind = client.exportsSnapshot ? "snapshot.export" : "request.\(client.frameKind)"
    recordRejection(
      action: client.commandKind?.auditAction ?? kind,
      code: .permissionDenied,
      credential: client.credential,
      on: ConnectionID(token: client.connection)
    )
  }

  /// Records the counts of suppressed events if they are due or the node is stopping.
  mutating func recordSuppressedEvents() {
    let time = shutdown.hasBegun ? .distantFuture : now
    for line in rejections.takeSummaries(now: time) + logins.takeSummaries(now: time) {
      steps.append(.audit(line))
    }
  }
}
