public import RoostCodec
public import RoostHTTP
import RoostWire

extension Frontend {
  /// The etcd v3 API over gRPC.
  public static let etcd = Frontend(.etcd) { EtcdCodec() }
}

extension HTTPRoute {
  /// The etcd v3 API as JSON, at `/v3/`, `/v3beta/`, and `/version`, and etcd's metrics.
  public static let etcdGateway = HTTPRoute { path in
    if path.elementsEqual("/version".utf8) { return .anonymous }
    return gatewayPath(path).map { EtcdGateway.access(for: $0) }
  } match: { call throws(HTTPError) in
    if let path = gatewayPath(call.target.path) {
      return try EtcdGateway.exchange(for: call, path: path)
    }
    guard call.target.path.elementsEqual("/version".utf8) else { return nil }
    try call.requireMethod(.get)
    return StaticResponse(response: EtcdGateway.version)
  } export: { page, statistics in
    page.appendEtcdMetrics(statistics)
  }

  /// Returns the start of a gateway path in its current spelling, or `nil` for other paths.
  private static func gatewayPath(_ path: [UInt8]) -> String? {
    guard let prefix = ["/v3/", "/v3beta/"].first(where: { path.starts(with: $0.utf8) }) else {
      return nil
    }
    return "/v3/" + String(decoding: path.dropFirst(prefix.utf8.count).prefix(64), as: UTF8.self)
  }
}
