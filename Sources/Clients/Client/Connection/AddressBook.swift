import RoostClientCore
package import RoostPlatform

/// A function that resolves a hostname, called on a dedicated thread because it may block.
package typealias HostResolver =
  @Sendable (HostName) throws(HostName.LookupError) -> [SocketAddress]

extension HostName {
  /// The system resolver.
  static let lookUp: HostResolver = { name throws(LookupError) in try name.addresses() }
}

/// A cache of the resolved addresses of each endpoint.
///
/// A hostname is resolved on first use and again after each of its addresses has failed once. One
/// hostname may cover several members, and a member's address may change when it restarts.
struct AddressBook {
  /// A configured endpoint, given as either an IP address or a hostname.
  enum Endpoint {
    case address(SocketAddress)
    case name(HostName)

    init?(_ text: String) {
      if let address = SocketAddress(text) {
        self = .address(address)
      } else if let name = HostName(text) {
        self = .name(name)
      } else {
        return nil
      }
    }
  }

  /// The next step for a connection that needs an endpoint's address.
  enum Resolution {
    case connect(SocketAddress)
    case lookUp(HostName)
    /// A lookup is already in progress.
    case wait
  }

  private struct EndpointState {
    let endpoint: Endpoint
    /// The addresses from the latest lookup that haven't failed yet.
    var candidates: [SocketAddress] = []
    var isLookingUp = false
    var waiters: [LinkID] = []
  }

  private var states: [EndpointState]

  init(_ endpoints: [Endpoint]) { states = endpoints.map { EndpointState(endpoint: $0) } }

  mutating func address(of endpoint: Int, for link: LinkID) -> Resolution {
    switch states[endpoint].endpoint {
    case .address(let address): return .connect(address)
    case .name(let name):
      if let first = states[endpoint].candidates.first { return .connect(first) }
      states[endpoint].waiters.append(link)
      guard !states[endpoint].isLookingUp else { return .wait }
      states[endpoint].isLookingUp = true
      return .lookUp(name)
    }
  }

  /// Stores the result of a lookup and returns the connections that were waiting for it.
  mutating func didLookUp(_ endpoint: Int, _ addresses: [SocketAddress]) -> [LinkID] {
    defer { states[endpoint].waiters = [] }
    states[endpoint].isLookingUp = false
    states[endpoint].candidates = addresses
    return states[endpoint].waiters
  }

  /// Discards a cached address after a connection to it fails.
  mutating func didFail(_ address: SocketAddress, of endpoint: Int) {
    states[endpoint].candidates.removeAll { $0 == address }
  }

  /// Removes a closed connection from all pending lookups.
  mutating func removeWaiter(_ link: LinkID) {
    for index in states.indices where !states[index].waiters.isEmpty {
      states[index].waiters.removeAll { $0 == link }
    }
  }
}
