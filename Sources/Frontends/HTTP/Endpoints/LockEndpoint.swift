import RoostReports
import RoostBase
import RoostWire

/// The handler for `/v1/locks/NAME`, which acquires, renews, releases, or inspects a lock.
enum LockEndpoint {
  static func exchange(
    for call: inout HTTPCall,
    name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    try call.requireMethod(.get, .post, .put, .delete)
    try validate(name)
    switch call.method {
    case .post: return try LockAcquireExchange(&call, name: name)
    case .put:
      let fence = try parseFence(&call, name)
      return run(.renewGrant(fence), on: fence, reporting: "renewed")
    case .delete:
      let fence = try parseFence(&call, name)
      return run(.releaseGrant(fence), on: fence, reporting: "released")
    default: return try inspect(&call, name)
    }
  }

  /// Returns the exchange for `DELETE /v1/holders/NAME`, which revokes every grant of a lock.
  static func revokeHolders(
    _ call: inout HTTPCall,
    name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    try call.requireMethod(.delete)
    try validate(name)
    let json = JSON.members(("lock", JSON(bytes: name)), ("released", .bool(true)))
    let command = Command.forceRelease(
      name,
      newestToken: try call.target.takeNumber("fence") ?? .max
    )
    return GrantExchange(command: command, response: HTTPResponse(json: json))
  }

  private static func validate(_ name: [UInt8]) throws(HTTPError) {
    let limit = CommandLimits.lockNameByteCount
    guard (1...limit).contains(name.count) else {
      let message = "invalid lock name length \(name.count): expected 1 to \(limit) bytes"
      throw HTTPError(.badRequest, message)
    }
  }

  private static func parseFence(_ call: inout HTTPCall, _ name: [UInt8]) throws(HTTPError) -> Fence
  {
    guard let token = try call.target.takeNumber("fence") else {
      throw HTTPError(.badRequest, "missing required parameter 'fence' (the lock's fencing token)")
    }
    return Fence(lock: name, token: token)
  }

  private static func run(
    _ command: Command,
    on fence: Fence,
    reporting field: String
  ) -> any HTTPExchange {
    let response = HTTPResponse(
      fields: ("lock", JSON(bytes: fence.lock)),
      ("fence", .string("\(fence.token)")),
      (field, .bool(true))
    )
    return GrantExchange(command: command, response: response)
  }

  private static func inspect(
    _ call: inout HTTPCall,
    _ name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    let level = try call.target.takeReadLevel()
    return UnaryExchange { scope in
      scope.submit(.lock(name, limit: 100), level)
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .inspection(.lock(let lock)) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: JSONReport.describe(name, lock))
    }
  }
}

/// An exchange that renews, releases, or revokes a grant.
private struct GrantExchange: HTTPExchange {
  let command: Command
  let response: HTTPResponse

  func begin(_ scope: inout HTTPScope) throws(HTTPError) {
    scope.submit(command, as: try scope.identity())
  }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    let failure = try? Failure(decodingAll: reply)
    let code = failure?.code
    if let failure, code == .conditionFailed {
      let message = "lock has a newer holder, whose fencing token is \(failure.detail)"
      throw HTTPError(sharing: .conditionFailed, message)
    }
    if code == .lockNotHeld, case .forceRelease(let name, _) = command {
      var error = HTTPError(sharing: .lockNotHeld, "lock is not held by anyone")
      error.details = [.init("lock", JSON(bytes: name))]
      throw error
    }
    if code == .sessionRequired {
      throw HTTPError(
        .lockHeldByNativeClient,
        "lock is held by a native client, so it can't be renewed or released over HTTP",
        hint: "DELETE /v1/holders/NAME revokes the lock"
      )
    }
    guard case .done = try Reply(reply) else { throw .unexpectedReply }
    scope.respond(response)
  }
}

/// The handler for `GET /v1/locks`, which lists active locks with their holders and waiters.
struct LockList: HTTPExchange {
  private static let maxRequestsPerLock: UInt32 = 8

  /// The lock name after which the page starts, or empty to start with the first lock.
  private let cursor: [UInt8]
  private let limit: UInt32
  private let level: ReadLevel
  private var names: [[UInt8]] = []
  private var details: [JSON?] = []
  private(set) var heldByteCount = 0

  init(_ call: inout HTTPCall) throws(HTTPError) {
    cursor = try call.target.takeKey("after", limit: CommandLimits.lockNameByteCount) ?? []
    limit = min(try KeyList.limit(&call), 100)
    level = try call.target.takeReadLevel()
  }

  func begin(_ scope: inout HTTPScope) {
    // The query's lower bound is inclusive, so the first result may be the cursor itself.
    scope.submit(.locks(from: cursor, limit: limit + 1), level)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    // A JSON value takes several times the native encoding.
    heldByteCount += 256 + 8 * reply.count
    switch try Reply(reply) {
    case .inspection(.locks(let locks)) where step == 0:
      names = locks.filter { $0.name != cursor }.prefix(Int(limit)).map(\.name)
      details = Array(repeating: nil, count: names.count)
      for (index, name) in names.enumerated() {
        scope.submit(.lock(name, limit: Self.maxRequestsPerLock), .serializable, step: index + 1)
      }
    case .inspection(.lock(let lock)) where names.indices.contains(step - 1):
      details[step - 1] = JSONReport.describe(names[step - 1], lock)
    default: throw .unexpectedReply
    }
    guard details.allSatisfy({ $0 != nil }) else { return }
    let next = names.count == Int(limit) ? names.last : nil
    scope.respond(
      HTTPResponse(
        fields: ("locks", .array(details.compactMap(\.self))),
        ("next", next.map { JSON(bytes: $0) })
      )
    )
  }
}
