import RoostBase
import RoostCodec
import RoostWire

/// The handler for `GET /v1/whoami`, which describes the caller and the node that it reached.
///
/// Any user may call it, so that a client without the `monitor` rule can find the other nodes.
struct WhoAmIExchange: HTTPExchange {
  private let level: ReadLevel

  init(_ call: inout HTTPCall) throws(HTTPError) {
    level = try call.target.takeReadLevel()
  }

  func begin(_ scope: inout HTTPScope) { scope.submit(.currentRoles, level) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard case .inspection(.users(let isAuthEnabled, let roles)) = try Reply(reply) else {
      throw .unexpectedReply
    }
    let node = scope.context.node
    let members = node.members.map { member in
      JSON.members(("id", .number(member.id.rawValue)), ("address", .string(member.address)))
    }
    scope.respond(
      HTTPResponse(
        fields: ("authEnabled", .bool(isAuthEnabled)),
        ("user", roles.first.map { JSON(bytes: $0.name) }),
        ("rules", .array(roles.flatMap(\.rules).map(UserList.describe))),
        ("node", .number(node.node.rawValue)),
        ("hasLeader", .bool(node.service == .serving)),
        ("members", .array(members))
      )
    )
  }
}

/// The handler for `GET /v1/users`, which returns one page of users to an admin.
enum UserList {
  /// The size from which the store may have ended a page before its limit.
  private static let largePageByteCount = 256 << 10

  static func exchange(_ call: inout HTTPCall) throws(HTTPError) -> any HTTPExchange {
    let after = try call.target.takeKey("after", limit: CommandLimits.labelByteCount) ?? []
    let limit = min(try KeyList.limit(&call), 250)
    let level = try call.target.takeReadLevel()
    return UnaryExchange { scope in
      scope.submit(.users(after: after, limit: limit), level)
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .inspection(.users(let isAuthEnabled, let users)) = reply else {
        throw .unexpectedReply
      }
      let isFull = users.count == Int(limit) || reply.encoded().count >= largePageByteCount
      let next = isFull ? users.last?.name : nil
      return HTTPResponse(
        fields: ("authEnabled", .bool(isAuthEnabled)),
        ("users", .array(users.map(describe))),
        ("next", next.map { JSON(bytes: $0) })
      )
    }
  }

  private static func describe(_ user: UserInfo) -> JSON {
    let tokens = user.tokens.map { token in
      let left = token.remaining == .max ? nil : JSON.seconds(token.remaining * 1_000_000)
      return JSON.members(("label", JSON(bytes: token.label)), ("remainingSeconds", left))
    }
    return .members(
      ("user", JSON(bytes: user.name)),
      ("rules", .array(user.rules.map(describe))),
      ("tokens", .array(tokens))
    )
  }

  /// Returns a rule in `kvctl`'s syntax, preserving a prefix that isn't valid UTF-8.
  fileprivate static func describe(_ rule: UserRule) -> JSON {
    switch rule {
    case .read(let prefix), .write(let prefix), .lock(let prefix):
      let keyword = Array(rule.description.utf8.prefix { $0 != UInt8(ascii: " ") })
      return JSON(bytes: prefix.isEmpty ? keyword : keyword + [UInt8(ascii: " ")] + prefix)
    default: return .string(rule.description)
    }
  }
}
