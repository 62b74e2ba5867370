package import RoostBase
import RoostReports
import RoostWire

/// The router that maps request paths to handlers.
enum HTTPRouter {
  private static let probePaths = HealthCheck.paths.map { Array($0.utf8) }

  /// Returns whether a path is a health probe or one of its individual checks.
  private static func isProbe(_ path: [UInt8]) -> Bool { probePaths.contains(path) }

  /// Returns whether a request is a liveness or readiness probe, which needs no client certificate.
  ///
  /// Kubernetes and most load balancers can't present one.
  static func isServedWithoutCertificate(_ head: HTTPHead) -> Bool {
    (head.method == .get || head.method == .head) && !head.hasBody && isProbe(head.target.path)
      && !head.target.path.elementsEqual("/health".utf8)
  }

  /// Returns whether programs may request a path under a host name that isn't configured.
  static func acceptsAnyHost(_ path: [UInt8], routes: [HTTPRoute]) -> Bool {
    isProbe(path) || path.elementsEqual("/metrics".utf8)
      || routes.contains { $0.access(path) != nil }
  }

  /// Returns the authentication that a request needs, which is a valid credential by default.
  static func access(for head: HTTPHead, routes: [HTTPRoute]) -> HTTPAccess {
    if StaticFiles.responses[head.target.path] != nil { return .anonymous }
    if isProbe(head.target.path) { return .anonymous }
    for route in routes {
      if let access = route.access(head.target.path) { return access }
    }
    return .authenticated { HTTPResponse(HTTPError($0)) }
  }

  /// Returns the exchange that handles `request`.
  static func exchange(
    for request: HTTPRequest,
    routes: [HTTPRoute]
  ) throws(HTTPError) -> any HTTPExchange {
    var call = HTTPCall(request)
    do throws(HTTPError) {
      let exchange = try route(&call, routes)
      try call.target.rejectUnknownParameters()
      // Ignoring a precondition would turn a conditional write into an unconditional one.
      let isConditional = (call.head.ifMatch ?? call.head.ifNoneMatch) != nil
      if isConditional, call.method != .get, call.target.path(after: "/v1/keys/") == nil {
        throw HTTPError(.badRequest, "If-Match and If-None-Match apply only to /v1/keys/KEY")
      }
      return exchange
    } catch {
      // No endpoint accepts OPTIONS, so each one rejects it with the list of its methods.
      guard call.method == .options, let methods = error.allowedMethods else { throw error }
      var response = HTTPResponse(.noContent)
      response.headers.append(.init("Allow", methods))
      return StaticResponse(response: response)
    }
  }

  private static func route(
    _ call: inout HTTPCall,
    _ routes: [HTTPRoute]
  ) throws(HTTPError) -> any HTTPExchange {
    if let key = call.target.path(after: "/v1/keys/") {
      return try KeyEndpoint.exchange(for: &call, key: key)
    }
    if let key = call.target.path(after: "/v1/entries/") {
      return try KeyEndpoint.readEntry(&call, key: key)
    }
    if let name = call.target.path(after: "/v1/holders/") {
      return try LockEndpoint.revokeHolders(&call, name: name)
    }
    if let name = call.target.path(after: "/v1/locks/") {
      return try LockEndpoint.exchange(for: &call, name: name)
    }
    if let id = call.target.path(after: "/v1/leases/") {
      return try LeaseEndpoint.exchange(for: &call, id: id)
    }
    for route in routes {
      guard let exchange = try route.match(call) else { continue }
      // Another system's API keeps its own conventions, and etcd's ignores unknown parameters.
      _ = call.target.takeAll()
      return exchange
    }
    switch String(decoding: call.target.path, as: UTF8.self) {
    case "/v1/txn":
      try call.requireMethod(.post)
      return try TransactionEndpoint.exchange(for: call)
    case "/v1/watch": return try WatchStream(&call)
    case "/v1/leases":
      try call.requireMethod(.get, .post)
      guard call.method == .get else { return try LeaseEndpoint.grant(&call) }
      return try LeaseList.exchange(&call, Query.leases)
    case let path:
      // Resolve the path first, so that an unknown path gets a 404 with any method.
      let exchange = try routeReadOnly(path, &call)
      try call.requireMethod(.get)
      return exchange
    }
  }

  /// Returns the exchange for a read-only endpoint.
  private static func routeReadOnly(
    _ path: String,
    _ call: inout HTTPCall
  ) throws(HTTPError) -> any HTTPExchange {
    if let check = HealthCheck(path: path, &call.target) { return check }
    if let file = StaticFiles.responses[call.target.path] {
      return StaticResponse(response: file)
    }
    switch path {
    case "/v1/keys": return try KeyList(&call)
    case "/v1/tree": return try KeyGroups(&call)
    case "/v1/search": return try KeySearch(&call)
    case "/metrics": return MetricsExchange()
    case "/v1/status": return StatusExchange { Diagnosis($0).json }
    case "/v1/members": return StatusExchange { MemberList.json($0) }
    case "/v1/live": return LiveStream()
    case "/v1/locks": return try LockList(&call)
    case "/v1/sessions": return try LeaseList.exchange(&call, Query.sessions)
    case "/v1/users": return try UserList.exchange(&call)
    case "/v1/whoami": return try WhoAmIExchange(&call)
    default:
      throw HTTPError(
        .pathNotFound,
        "path not found: \(path)",
        hint: "see Docs/reference/HTTP.md for the available endpoints"
      )
    }
  }
}

/// A request that is being routed to an endpoint.
///
/// The endpoint removes each query parameter from `target` as it parses it.
package struct HTTPCall: Sendable {
  let head: HTTPHead
  package let body: [UInt8]
  package var target: HTTPTarget

  init(_ request: HTTPRequest) {
    head = request.head
    body = request.body
    target = request.head.target
  }

  /// The method used for routing, which treats HEAD as GET.
  var method: HTTPMethod { head.method == .head ? .get : head.method }
  /// Whether an etcd client wants the call to fail if the node has no leader.
  package var needsLeader: Bool { head.needsLeader }

  /// Parses the body as JSON, within limits that bound the time that parsing takes.
  func decodeBody(isTransaction: Bool = false) throws(HTTPError) -> JSON {
    try decode(isTransaction) { (limits) throws(JSONError) in
      try JSON(decoding: body, limits: limits)
    }
  }

  /// Parses the body as one or more JSON values.
  package func decodeBodySequence(isTransaction: Bool) throws(HTTPError) -> [JSON] {
    try decode(isTransaction) { (limits) throws(JSONError) in
      try JSON.sequence(decoding: body, limits: limits)
    }
  }

  private func decode<Value>(
    _ isTransaction: Bool,
    _ parse: (JSON.Limits) throws(JSONError) -> Value
  ) throws(HTTPError) -> Value {
    // A comparison takes about five values, and so does an operation in either branch.
    let valueCount = isTransaction ? 16 * CommandLimits.maxTransactionSize : 16_384
    do throws(JSONError) {
      return try parse(JSON.Limits(valueCount: valueCount, nameByteCount: 32))
    } catch {
      throw HTTPError(
        .badRequest,
        "invalid JSON in request body: \(error.reason) at byte \(error.offset)"
      )
    }
  }

  package func requireMethod(_ methods: HTTPMethod...) throws(HTTPError) {
    guard !methods.contains(method) else { return }
    let names = methods.map(\.rawValue).joined(separator: " or ")
    var error = HTTPError(.methodNotAllowed, "method not allowed: expected \(names)")
    let implied: [HTTPMethod] = methods.contains(.get) ? [.head, .options] : [.options]
    error.allowedMethods = (methods + implied).map(\.rawValue).joined(separator: ", ")
    throw error
  }
}
