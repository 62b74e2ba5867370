import RoostBase
import RoostReports
import RoostWire

/// Which path means what.
enum HTTPRouter {
  /// The exchange that answers a request.
  static func exchange(
    for request: HTTPRequest,
    routes: [HTTPRoute]
  ) throws(HTTPError) -> any HTTPExchange {
    var call = HTTPCall(request)
    if request.head.method == .options { return StaticResponse(response: call.options) }
    let exchange = try route(&call, routes)
    try call.target.finish()
    return exchange
  }

  private static func route(
    _ call: inout HTTPCall,
    _ routes: [HTTPRoute]
  ) throws(HTTPError) -> any HTTPExchange {
    if let key = call.target.path(after: "/v1/keys/") {
      return try KeyEndpoint.exchange(for: &call, key: key)
    }
    if let prefix = call.target.path(after: "/v1/watch/") {
      return try WatchStream(&call, prefix: prefix)
    }
    if let name = call.target.path(after: "/v1/locks/") {
      return try LockEndpoint.exchange(for: &call, name: name)
    }
    if let id = call.target.path(after: "/v1/leases/") {
      return try LeaseEndpoint.exchange(for: &call, id: id)
    }
    for route in routes {
      if let exchange = try route.match(call) { return exchange }
    }
    switch String(decoding: call.target.path, as: UTF8.self) {
    case "/v1/txn":
      try call.expect(.post)
      return try TransactionEndpoint.exchange(for: call)
    case "/v1/leases":
      try call.expect(.post)
      return try LeaseEndpoint.grant(&call)
    case let path:
      // Resolve the path first, so that an unknown path gets a 404 with any method.
      let exchange = try read(path, &call)
      try call.expect(.get)
      return exchange
    }
  }

  /// Paths that only tell something.
  private static func read(
    _ path: String,
    _ call: inout HTTPCall
  ) throws(HTTPError) -> any HTTPExchange {
    switch path {
    case "/": return StaticResponse(response: DashboardPage.response)
    case "/livez": return HealthCheck(.isAlive)
    case "/readyz": return HealthCheck(.isReady)
    case "/health": return HealthCheck(.isReadyForEtcdProbes)
    case "/metrics": return MetricsPage.exchange()
    case "/v1/status":
      return StatusExchange(ofCluster: { HTTPResponse(json: ClusterReport($0).json) })
    case "/v1/members":
      return StatusExchange(ofCluster: { HTTPResponse(json: MemberList.json($0)) })
    case "/v1/live": return LiveStream()
    case "/v1/locks": return try LockList(&call)
    case "/v1/sessions": return try SessionList.exchange(&call)
    default:
      throw HTTPError(
        .notFound,
        "there is nothing at \(path)",
        hint: "Docs/reference/HTTP.md lists the paths"
      )
    }
  }
}

/// A request while its parts are taken by the endpoint that answers it.
package struct HTTPCall: Sendable {
  let head: HTTPHead
  package let body: [UInt8]
  package var target: HTTPTarget

  init(_ request: HTTPRequest) {
    head = request.head
    body = request.body
    target = request.head.target
  }

  /// GET and HEAD are the same question; the response to HEAD has no body.
  var method: HTTPMethod { head.method == .head ? .get : head.method }

  var options: HTTPResponse {
    var response = HTTPResponse(.noContent)
    response.fields.append(.init("Allow", "GET, HEAD, POST, PUT, DELETE, OPTIONS"))
    return response
  }

  package func expect(_ methods: HTTPMethod...) throws(HTTPError) {
    guard !methods.contains(method) else { return }
    let names = methods.map(\.rawValue).joined(separator: " or ")
    throw HTTPError(.methodNotAllowed, "this path takes \(names)")
  }
}
