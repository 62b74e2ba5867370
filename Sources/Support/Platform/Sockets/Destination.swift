/// A configured address to connect to, which may have to be resolved first.
package enum Destination: Sendable {
  case address(SocketAddress)
  case name(HostName)

  package init?(_ text: String) {
    if let address = SocketAddress(text) {
      self = .address(address)
    } else if let name = HostName(text) {
      self = .name(name)
    } else {
      return nil
    }
  }
}
