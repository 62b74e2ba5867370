import RoostBase
import RoostCodec

/// A validator that rejects cross-site browser requests.
///
/// Any web page that a user opens can send requests to a node on loopback. Checking `Host` against
/// an allowlist prevents DNS rebinding, and requiring `Origin` to match `Host` prevents cross-site
/// request forgery.
///
/// Probes, scrapers, and etcd clients use names that the node can't know. Their paths accept any
/// name, but only without an `Origin` header, which browsers add to every POST.
struct HostValidator: Sendable {
  private static let crossOriginError = HTTPError(
    .crossOriginRequest,
    "cross-origin requests are not allowed"
  )

  private let allowedHosts: Set<String>
  private let routes: [HTTPRoute]

  init(_ configuration: HTTPConfiguration) {
    allowedHosts = Set(configuration.hosts.map { $0.lowercased() } + ["localhost"])
    routes = configuration.routes
  }

  func validate(_ head: HTTPHead, on node: NodeInfo, isEncrypted: Bool) throws(HTTPError) {
    if let host = head.host {
      guard let name = Self.hostname(from: host) else { throw .malformed("invalid Host header") }
      guard
        allowedHosts.contains(name) || Self.isIPAddress(name) || Self.isName(name, of: node)
          || head.origin == nil && HTTPRouter.acceptsAnyHost(head.target.path, routes: routes)
      else {
        throw HTTPError(
          .hostNotAllowed,
          "host '\(name)' is not allowed",
          hint: "use the node's IP address, or start it with --http-host \(name)"
        )
      }
    }
    // An embedded object sends no `Origin`, but its page learns whether the request succeeded.
    if head.isFromOtherPage, head.target.path(after: "/v1/") != nil { throw Self.crossOriginError }
    guard let origin = head.origin else { return }
    let host = (head.host ?? "").lowercased()
    // An attacker on the network can forge a plaintext page, which must not get to use the user's
    // client certificate. A plaintext connection may come from a proxy that terminates TLS.
    let schemes = isEncrypted ? ["https://"] : ["http://", "https://"]
    guard !host.isEmpty, schemes.map({ $0 + host }).contains(origin.lowercased()) else {
      throw Self.crossOriginError
    }
  }

  /// Returns whether the node's configuration or certificate contains a host name.
  private static func isName(_ host: String, of node: NodeInfo) -> Bool {
    let name = host.hasSuffix(".") ? String(host.dropLast()) : host
    return node.hostNames.contains(name) || node.hostNames.contains(name + ".")
      || node.certificateHosts.contains(name)
      || node.certificateHosts.contains("*" + String(name.drop { $0 != "." }))
  }

  /// Returns the lowercase host name without its port, or `nil` if the header is malformed.
  private static func hostname(from host: String) -> String? {
    let bytes = Array(host.lowercased().utf8)
    let end: Int
    if bytes.first == UInt8(ascii: "[") {
      guard let bracket = bytes.firstIndex(of: UInt8(ascii: "]")) else { return nil }
      end = bracket + 1
    } else {
      end = bytes.firstIndex(of: UInt8(ascii: ":")) ?? bytes.count
    }
    let port = bytes[end...]
    guard end > 0, port.isEmpty || port.first == UInt8(ascii: ":"),
      port.dropFirst().allSatisfy({ (48...57).contains($0) })
    else { return nil }
    return String(decoding: bytes[..<end], as: UTF8.self)
  }

  /// Returns whether `name` is an IP address literal, which is immune to DNS rebinding.
  private static func isIPAddress(_ name: String) -> Bool {
    if name.hasPrefix("[") {
      return name.utf8.dropFirst().dropLast().allSatisfy { byte in
        UInt8(hexadecimalDigit: byte) != nil || byte == UInt8(ascii: ":")
          || byte == UInt8(ascii: ".")
      }
    }
    let parts = name.split(separator: ".", omittingEmptySubsequences: false)
    return parts.count == 4
      && parts.allSatisfy { part in
        part.count <= 3 && UInt64(digits: part.utf8).map { $0 <= 255 } == true
      }
  }
}
