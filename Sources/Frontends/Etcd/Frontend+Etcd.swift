public import RoostCodec
public import RoostHTTP
import RoostWire

extension Frontend {
  /// The etcd v3 API over gRPC.
  public static let etcd = Frontend(.etcd) { EtcdCodec() }
}

extension HTTPRoute {
  /// The etcd v3 API as JSON, at `/v3/` and `/version`.
  public static let etcdGateway = HTTPRoute { path in
    if path.elementsEqual("/version".utf8) { return .anonymous }
    return path.starts(with: "/v3/".utf8) ? EtcdGateway.access(for: path) : nil
  } match: { call throws(HTTPError) in
    if call.target.path.starts(with: "/v3/".utf8) { return try EtcdGateway(call) }
    guard call.target.path.elementsEqual("/version".utf8) else { return nil }
    try call.requireMethod(.get)
    return StaticResponse(response: EtcdGateway.version)
  }
}
