import RoostCLI

/// A comma-separated list of node addresses, as given by the user.
///
/// Each address is `HOST:PORT`, `HOST`, `unix:PATH`, or an HTTP or HTTPS URL, because a node serves
/// all of its protocols on one port.
struct EndpointList {
  private static let defaultPort = 7401

  /// The addresses in the form that the client library accepts.
  let addresses: [String]
  /// Whether any address is an HTTPS URL, which must never be contacted in plaintext.
  private let requiresTLS: Bool

  init(_ text: String) {
    let items = text.split(separator: ",").map { $0.drop { $0 == " " } }.filter { !$0.isEmpty }
    addresses = items.map(Self.address)
    requiresTLS = items.contains { $0.lowercased().hasPrefix("https://") }
  }

  /// Throws if the list has an HTTPS URL but no CA certificate is configured.
  func validate(usesTLS: Bool) throws(UsageError) {
    guard requiresTLS, !usesTLS else { return }
    throw UsageError("an https:// address requires the cluster's CA certificate; pass --tls-ca")
  }

  /// Removes the URL syntax and adds the default port, leaving invalid text for the client to
  /// reject.
  private static func address(_ item: Substring) -> String {
    if item.hasPrefix("unix:///") { return "unix:" + item.dropFirst("unix://".count) }
    if item.hasPrefix("unix:") { return String(item) }
    var host = item
    if let scheme = ["http://", "https://"].first(where: { item.lowercased().hasPrefix($0) }) {
      host = item.dropFirst(scheme.count)
      if host.last == "/" { host.removeLast() }
    }
    guard !host.isEmpty, !host.contains("/"), !host.allSatisfy(\.isNumber) else {
      return String(item)
    }
    let colonCount = host.count { $0 == ":" }
    if colonCount == 0 || host.last == "]" { return "\(host):\(defaultPort)" }
    return colonCount > 1 && host.first != "[" ? "[\(host)]:\(defaultPort)" : String(host)
  }
}
