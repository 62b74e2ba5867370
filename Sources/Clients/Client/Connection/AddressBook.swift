import RoostClientCore
package import RoostPlatform

/// Finds a name's addresses; it may take long, and is called on a thread of its own.
package typealias HostResolver =
  @Sendable (HostName) throws(HostName.LookupError) -> [SocketAddress]

extension HostName {
  /// Asks the system.
  static let lookUp: HostResolver = { name throws(LookupError) in try name.addresses() }
}

/// Where the endpoints are: fixed addresses, and names that are looked up.
///
/// A name is looked up when it is needed first, and again when each address that was found has failed once: behind one name may be
/// several members, and a member that starts anew may get another address.
struct AddressBook {
  /// How an endpoint was written.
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

  /// What to do for a link that wants an endpoint's address.
  enum Resolution {
    case connect(SocketAddress)
    case lookUp(HostName)
    /// A lookup is under way.
    case wait
  }

  private struct EndpointState {
    let endpoint: Endpoint
    /// What the newest lookup found, without those that have failed since.
    var candidates: [SocketAddress] = []
    var isLookingUp = false
    var waiting: [LinkID] = []
  }

  private var states: [EndpointState]

  init(_ endpoints: [Endpoint]) { states = endpoints.map { EndpointState(endpoint: $0) } }

  mutating func address(of endpoint: Int, for link: LinkID) -> Resolution {
    switch states[endpoint].endpoint {
    case .address(let address): return .connect(address)
    case .name(let name):
      if let first = states[endpoint].candidates.first { return .connect(first) }
      states[endpoint].waiting.append(link)
      guard !states[endpoint].isLookingUp else { return .wait }
      states[endpoint].isLookingUp = true
      return .lookUp(name)
    }
  }

  /// Takes in what was found, and answers who waits for it.
  mutating func didLookUp(_ endpoint: Int, _ found: [SocketAddress]) -> [LinkID] {
    defer { states[endpoint].waiting = [] }
    states[endpoint].isLookingUp = false
    states[endpoint].candidates = found
    return states[endpoint].waiting
  }

  /// A connection to that address could not be made, or broke.
  mutating func didFail(_ address: SocketAddress, of endpoint: Int) {
    states[endpoint].candidates.removeAll { $0 == address }
  }

  /// A link is wanted no more.
  mutating func removeWaiter(_ link: LinkID) {
    for index in states.indices where !states[index].waiting.isEmpty {
      states[index].waiting.removeAll { $0 == link }
    }
  }
}
