public import RoostCodec

extension Frontend {
  /// Returns a frontend that serves the HTTP API, the dashboard, metrics, and health checks.
  ///
  /// - Parameters:
  ///   - hosts: The `Host` header values to accept in addition to IP addresses and `localhost`.
  ///   - routes: Additional routes, such as `.etcdGateway` from `RoostEtcd`.
  /// - Returns: A frontend to add to a node's configuration.
  public static func http(hosts: [String] = [], routes: [HTTPRoute] = []) -> Frontend {
    Frontend(.http) { HTTPCodec(HTTPConfiguration(hosts: hosts, routes: routes)) }
  }
}

/// A group of paths that another module adds to the HTTP frontend.
public struct HTTPRoute: Sendable {
  /// Returns the handler for a request, or `nil` if its path doesn't belong to the route.
  package typealias Matcher = @Sendable (HTTPCall) throws(HTTPError) -> (any HTTPExchange)?

  let match: Matcher

  package init(match: @escaping Matcher) { self.match = match }
}
