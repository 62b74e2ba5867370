public import RoostCodec
package import RoostReports
package import RoostWire

extension Frontend {
  /// Returns a frontend that serves the HTTP API, the dashboard, metrics, and health checks.
  ///
  /// - Parameters:
  ///   - hosts: The `Host` header values to accept in addition to IP addresses, `localhost`, and
  ///     the node's own names. Health checks, metrics, and the routes also accept other names if
  ///     there is no `Origin`.
  ///   - routes: Additional routes, such as `.etcdGateway` from `RoostEtcd`.
  /// - Returns: A frontend to add to a node's configuration.
  public static func http(hosts: [String] = [], routes: [HTTPRoute] = []) -> Frontend {
    Frontend(.http) { HTTPCodec(HTTPConfiguration(hosts: hosts, routes: routes)) }
  }
}

/// A group of paths that another module adds to the HTTP frontend.
///
/// The paths are served under any host name to requests that have no `Origin` header.
public struct HTTPRoute: Sendable {
  /// Returns the handler for a request, or `nil` if its path doesn't belong to the route.
  package typealias Matcher = @Sendable (HTTPCall) throws(HTTPError) -> (any HTTPExchange)?

  /// Returns the access policy of a path, or `nil` if the path doesn't belong to the route.
  package typealias Policy = @Sendable (_ path: [UInt8]) -> HTTPAccess?

  /// Appends the route's metric families to the `/metrics` response.
  package typealias Exporter = @Sendable (inout MetricsPage, CallStatistics) -> Void

  let access: Policy
  let match: Matcher
  let export: Exporter

  package init(access: @escaping Policy, match: @escaping Matcher, export: @escaping Exporter) {
    self.access = access
    self.match = match
    self.export = export
  }
}

/// The authentication that a request needs before the server reads its body.
package enum HTTPAccess: Sendable {
  /// The request needs a valid credential. The closure creates the response if it has none.
  case authenticated(rejection: @Sendable (Failure) -> HTTPResponse)
  /// The body contains a credential, which the handler must pass to the authentication gate.
  case login
  /// The request is a health check, a version check, or a static file.
  case anonymous
}
