import RoostBase
import RoostReplica
import RoostStore
import RoostWire

/// Something that a client did, for the audit trail: who, what, and what came of it; never a value, and no token.
package struct AuditLine: Sendable {
  /// Over which connection it came, whose address the driver knows.
  package let connection: ConnectionID
  /// The members of a JSON object, without time and address.
  package let members: [UInt8]
}

/// What has been asked for and has to be noted once it is answered.
struct AuditedRequest: Sendable {
  let action: String
  /// Keys and locks that it changes, or what is to become of a user or member.
  let subjects: [String]
}

/// Names a request until it is answered.
private struct AuditKey: Hashable, Sendable {
  let connection: UInt64
  let correlationID: UInt64

  init(_ ticket: ClientTicket) {
    (connection, correlationID) = (ticket.connection, ticket.correlationID)
  }
}

/// Tracks audited requests until their replies arrive, and formats the audit lines.
struct AuditTracker: Sendable {
  /// How many keys of one request are noted, and how much of each.
  private static let subjectLimit = 8
  private static let subjectByteLimit = 64

  private let auditsWrites: Bool
  private var audited: [AuditKey: AuditedRequest] = [:]

  init(auditsWrites: Bool) { self.auditsWrites = auditsWrites }

  /// Remembers a command that the audit trail has to tell of.
  mutating func audit(_ request: borrowing Span<UInt8>, of client: ClientTicket) {
    guard let place = Request.commandOffset(in: request) else { return }
    guard Self.isAlwaysAudited(request[place]) || auditsWrites else { return }
    var input = request.extracting(droppingFirst: place)
    guard let command = try? Command(decoding: &input), let action = command.audited else { return }
    var subjects: [String] = []
    if case .user(let change) = command {
      subjects = change.audited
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

  /// Users, forced releases and bindings.
  private static func isAlwaysAudited(_ kind: UInt8) -> Bool {
    switch CommandKind(rawValue: kind) {
    case .forceRelease, .bindPrefix, .unbindPrefix: true
    default: UserChange.kinds.contains(kind)
    }
  }

  private static func displayName(_ name: [UInt8]) -> String {
    String(decoding: name.prefix(subjectByteLimit), as: UTF8.self)
  }

  /// Remembers what an operator asks of the cluster itself.
  mutating func audit(admin body: borrowing Span<UInt8>, of client: ClientTicket) {
    var input = body.extracting(...)
    guard let request = try? AdminRequest(decoding: &input) else { return }
    let audited =
      switch request {
      case .change(let change):
        AuditedRequest(
          action: "change members",
          subjects: change.updates.map { wish in
            let address = String(decoding: wish.address, as: UTF8.self)
            return "\(wish.id) \(wish.goal)" + (address.isEmpty ? "" : " at \(address)")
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
    track(audited, of: client)
  }

  private mutating func track(_ request: AuditedRequest, of client: ClientTicket) {
    audited[AuditKey(client)] = request
  }

  /// Removes and returns the audited request for a ticket, or `nil` if it isn't audited.
  mutating func takeRequest(for client: ClientTicket) -> AuditedRequest? {
    audited.isEmpty ? nil : audited.removeValue(forKey: AuditKey(client))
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
      // Of what a put answers the flags stand first.
      if reply[2] == 1 { input = input.extracting(droppingFirst: 1) }
      revision = try? input.read(UInt64.self)
    }
    let outcome = ErrorCode(in: reply)?.name
    let isOwner = client.credential == .owner
    let more = request.subjects.count - Self.subjectLimit
    let json = JSON.members(
      (
        "user",
        user.map { JSON(bytes: $0) } ?? (isOwner ? .text("(owner of the directory)") : .null)
      ),
      ("action", .text(request.action)),
      ("what", .list(request.subjects.prefix(Self.subjectLimit).map { .text($0) })),
      ("more", more > 0 ? .number(more) : nil),
      ("revision", revision.map { .number($0) }),
      ("outcome", .text(outcome ?? "done"))
    )
    let members = Array(json.encoded().dropFirst().dropLast())
    return AuditLine(connection: ConnectionID(token: client.connection), members: members)
  }
}

extension Server {
  /// Adds a line to the audit trail.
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
  /// What the audit trail calls it; nil: it changes nothing that others see.
  fileprivate var audited: String? {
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
      case .setAuthEnabled(let isOn, _): isOn ? "check rights" : "check no rights"
      }
    case .openSession, .keepAlive, .closeSession, .outcome, .grantLease, .grantNamedLease,
      .renewLeases, .revokeLease, .release, .cancelAcquire:
      nil
    }
  }
}

extension UserChange {
  fileprivate var audited: [String] {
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
