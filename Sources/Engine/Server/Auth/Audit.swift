import RoostBase
import RoostReplica
import RoostStore
import RoostWire

/// An audit log record containing the user, action, and outcome of a request.
///
/// Records never include values or tokens.
package struct AuditLine: Sendable {
  /// The client's connection, which the driver uses to look up the remote address.
  package let connection: ConnectionID
  /// The encoded members of a JSON object, excluding the timestamp and address.
  package let members: [UInt8]
}

/// A request to record in the audit log when its reply is sent.
struct AuditedRequest: Sendable {
  let action: String
  /// The affected keys and locks, or descriptions of the changes to users or members.
  let subjects: [String]
}

/// The identifier of an in-flight request.
private struct AuditKey: Hashable, Sendable {
  let connection: UInt64
  let correlationID: UInt64

  init(_ ticket: ClientTicket) {
    (connection, correlationID) = (ticket.connection, ticket.correlationID)
  }
}

/// Tracks audited requests until their replies arrive, and formats the audit lines.
struct AuditTracker: Sendable {
  /// The maximum number of subjects recorded per request.
  private static let subjectLimit = 8
  private static let subjectByteLimit = 64

  private let auditsWrites: Bool
  private var pendingRequests: [AuditKey: AuditedRequest] = [:]

  init(auditsWrites: Bool) { self.auditsWrites = auditsWrites }

  /// Starts tracking a client request if its command must be audited.
  mutating func audit(_ request: borrowing Span<UInt8>, of client: ClientTicket) {
    guard let offset = Request.commandOffset(in: request) else { return }
    guard Self.isAlwaysAudited(request[offset]) || auditsWrites else { return }
    var input = request.extracting(droppingFirst: offset)
    guard let command = try? Command(decoding: &input), let action = command.auditAction else {
      return
    }
    var subjects: [String] = []
    if case .user(let change) = command {
      subjects = change.auditSubjects
    } else {
      Access.forEach(in: command) { access in
        switch access {
        case .write(let range): subjects.append(Self.displayName(range.start))
        case .lock(let name): subjects.append(Self.displayName(name))
        default: break
        }
      }
    }
    track(AuditedRequest(action: action, subjects: subjects), of: client)
  }

  /// Returns whether a command kind is audited even when write auditing is disabled.
  private static func isAlwaysAudited(_ kind: UInt8) -> Bool {
    switch CommandKind(rawValue: kind) {
    case .forceRelease, .bindPrefix, .unbindPrefix: true
    default: UserChange.kinds.contains(kind)
    }
  }

  private static func displayName(_ name: [UInt8]) -> String {
    String(decoding: name.prefix(subjectByteLimit), as: UTF8.self)
  }

  /// Starts tracking a cluster administration request.
  mutating func audit(admin body: borrowing Span<UInt8>, of client: ClientTicket) {
    var input = body.extracting(...)
    guard let request = try? AdminRequest(decoding: &input) else { return }
    let auditedRequest =
      switch request {
      case .change(let change):
        AuditedRequest(
          action: "change members",
          subjects: change.updates.map { update in
            let address = String(decoding: update.address, as: UTF8.self)
            return "\(update.id) \(update.targetRole)" + (address.isEmpty ? "" : " at \(address)")
          }
        )
      case .transferLeadership(let member):
        AuditedRequest(
          action: "transfer leadership",
          subjects: member == .zero ? [] : ["\(member)"]
        )
      case .holdLevel(let isHeld):
        AuditedRequest(action: isHeld ? "hold level" : "release level", subjects: [])
      }
    track(auditedRequest, of: client)
  }

  private mutating func track(_ request: AuditedRequest, of client: ClientTicket) {
    pendingRequests[AuditKey(client)] = request
  }

  /// Removes and returns the audited request for a ticket, or `nil` if it isn't audited.
  mutating func takeRequest(for client: ClientTicket) -> AuditedRequest? {
    pendingRequests.isEmpty ? nil : pendingRequests.removeValue(forKey: AuditKey(client))
  }

  /// Returns the audit line for a request, with the outcome and revision taken from its reply.
  static func line(
    for request: AuditedRequest,
    reply: borrowing Span<UInt8>,
    client: ClientTicket,
    user: [UInt8]?
  ) -> AuditLine {
    var revision: UInt64?
    if reply.count >= 11, reply[0] == 0, reply[1] == 0, [1, 2, 5].contains(reply[2]) {
      var input = reply.extracting(droppingFirst: 3)
      // Skip the flags byte that precedes the revision in a put reply.
      if reply[2] == 1 { input = input.extracting(droppingFirst: 1) }
      revision = try? input.read(UInt64.self)
    }
    let outcome = ErrorCode(in: reply)?.name
    let isOwner = client.credential == .owner
    let omittedCount = request.subjects.count - Self.subjectLimit
    let json = JSON.members(
      (
        "user",
        user.map { JSON(bytes: $0) } ?? (isOwner ? .string("(data directory owner)") : .null)
      ),
      ("action", .string(request.action)),
      ("what", .array(request.subjects.prefix(Self.subjectLimit).map { .string($0) })),
      ("more", omittedCount > 0 ? .number(omittedCount) : nil),
      ("revision", revision.map { .number($0) }),
      ("outcome", .string(outcome ?? "done"))
    )
    let members = Array(json.encoded().dropFirst().dropLast())
    return AuditLine(connection: ConnectionID(token: client.connection), members: members)
  }
}

extension Server {
  /// Appends a completed request to the audit log.
  mutating func finishAudit(
    _ request: AuditedRequest,
    reply: borrowing Span<UInt8>,
    to client: ClientTicket
  ) {
    let user = replica.state.userName(of: client.credential)
    steps.append(.audit(AuditTracker.line(for: request, reply: reply, client: client, user: user)))
  }
}

extension Command {
  /// The action name used in the audit log, or `nil` if the command isn't audited.
  fileprivate var auditAction: String? {
    switch self {
    case .operation(let operation):
      switch operation {
      case .put: "put"
      case .delete, .deleteRange: "delete"
      case .update: "update"
      case .transaction: "transaction"
      case .get, .range: nil
      }
    case .acquire: "lock"
    case .forceRelease: "force release"
    case .bindPrefix: "bind prefix"
    case .unbindPrefix: "unbind prefix"
    case .compact, .compactOnce: "compact"
    case .machine: "apply to the application's state machine"
    case .user(let change):
      switch change {
      case .set: "set user"
      case .remove: "remove user"
      case .addToken: "add token"
      case .removeToken: "revoke token"
      case .setAuthEnabled(let isEnabled, _): isEnabled ? "enable auth" : "disable auth"
      }
    case .openSession, .keepAlive, .closeSession, .outcome, .grantLease, .grantNamedLease,
      .renewLeases, .revokeLease, .release, .cancelAcquire:
      nil
    }
  }
}

extension UserChange {
  fileprivate var auditSubjects: [String] {
    let text = { (bytes: [UInt8]) in String(decoding: bytes, as: UTF8.self) }
    return switch self {
    case .set(let name, let rules): [text(name)] + rules.map { String("\($0)".prefix(64)) }
    case .remove(let name): [text(name)]
    case .addToken(let name, let label, _, _), .removeToken(let name, let label):
      [text(name), text(label)]
    case .setAuthEnabled: []
    }
  }
}
