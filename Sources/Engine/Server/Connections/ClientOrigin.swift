/// The addresses that count as one client when clients take turns or are penalized.
///
/// That is one IPv4 address, or an IPv6 /64 network, in which a host can choose any address.
struct ClientOrigin: Hashable, Sendable {
  private let prefix: String?

  /// Creates the origin of a canonical IP address, or of all clients that have none.
  init(_ address: String?) {
    guard let address, address.utf8.contains(UInt8(ascii: ":")) else {
      prefix = address
      return
    }
    var groups = address.split(separator: ":")
    // The first empty group is at "::", which stands for all the missing groups.
    let gap = address.split(separator: ":", omittingEmptySubsequences: false).firstIndex(of: "")
    groups.insert(contentsOf: repeatElement("0", count: max(8 - groups.count, 0)), at: gap ?? 0)
    prefix = groups.prefix(4).joined(separator: ":")
  }
}
