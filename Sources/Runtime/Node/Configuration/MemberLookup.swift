import RoostOptions
import RoostPlatform
import RoostValues

/// Derives a node's member ID from the peer list, so that all nodes can share one configuration.
struct MemberLookup {
  struct Match: Equatable {
    let id: MemberID
    /// The node's address, which is a peer's address if the node isn't an initial member.
    let address: HostAddress
  }

  private let peers: [Match]
  private let hostName: String
  private let isLocal: (HostAddress) -> Bool

  init(
    peers: [MemberID: String],
    hostName: String,
    isLocal: @escaping (HostAddress) -> Bool = MemberLookup.isLocalAddress
  ) {
    self.peers = peers.sorted { $0.key < $1.key }.compactMap { id, text in
      HostAddress(text).map { Match(id: id, address: $0) }
    }
    self.hostName = hostName.lowercased()
    self.isLocal = isLocal
  }

  /// Returns the only peer that can be this node, or a new ID if the host name extends the peers.
  ///
  /// DNS is the last resort. A Kubernetes pod's name doesn't resolve until after the pod has
  /// started, and a stale record can map another pod's name to this pod's IP address.
  func find(listeningOn listen: HostAddress?) throws(NodeError) -> Match {
    if let match = peers.first(where: { $0.address == listen }) { return match }
    var candidates = peers.filter { $0.address.host == hostName }
    if candidates.isEmpty { candidates = peers.filter { matchesHostName($0.address) } }
    if candidates.isEmpty, let match = nextInSequence() { return match }
    var hasLocalAddress = false
    if candidates.count != 1 {
      let local = (candidates.isEmpty ? peers : candidates).filter { isLocal($0.address) }
      hasLocalAddress = !local.isEmpty
      if hasLocalAddress { candidates = local }
    }
    let samePort = candidates.filter { $0.address.port == listen?.port }
    if !samePort.isEmpty { candidates = samePort }
    if candidates.count == 1 { return candidates[0] }
    let list = candidates.map { "\($0.address)" }.joined(separator: ", ")
    let message =
      candidates.isEmpty
      ? """
      cannot derive the member ID: no entry in --peers matches the host name '\(hostName)' or \
      a local address; pass --id
      """
      : "cannot derive the member ID: several peers match this host (\(list)); pass --id"
    // During a boot, the name server or the host's own address may not be up yet.
    let error: NodeError = hasLocalAddress ? .configuration(message) : .hostNotReady(message)
    throw error.caused(by: "peers")
  }

  /// Returns whether the peer's name is the host name with a domain added or removed.
  private func matchesHostName(_ peer: HostAddress) -> Bool {
    !peer.isIPAddress
      && (peer.host.hasPrefix(hostName + ".") || hostName.hasPrefix(peer.host + "."))
  }

  /// Returns the ID of a host that continues the peers' numbering, as a scaled StatefulSet does.
  ///
  /// For example, if `roost-0` to `roost-2` have IDs 1 to 3, then `roost-4` has ID 5.
  private func nextInSequence() -> Match? {
    guard let own = Self.splitOrdinal(hostName), let last = peers.last else { return nil }
    let offsets = peers.map { peer -> Int128? in
      guard !peer.address.isIPAddress, let name = Self.splitOrdinal(peer.address.host),
        name.stem == own.stem
      else { return nil }
      return Int128(peer.id.rawValue) - name.ordinal
    }
    guard Set(offsets).count == 1, let offset = offsets[0],
      let id = UInt64(exactly: own.ordinal + offset), id > last.id.rawValue
    else { return nil }
    return Match(id: MemberID(id), address: last.address)
  }

  /// Splits the first label of a name such as `roost-2.roost` into `roost-` and 2.
  private static func splitOrdinal(_ name: String) -> (stem: Substring, ordinal: Int128)? {
    let label = name.prefix { $0 != "." }
    guard let dash = label.lastIndex(of: "-"), let ordinal = UInt32(label[dash...].dropFirst())
    else { return nil }
    return (label[...dash], Int128(ordinal))
  }

  /// Returns whether `peer` resolves to the address of a local interface.
  static func isLocalAddress(_ peer: HostAddress) -> Bool {
    let text = peer.description
    let addresses = SocketAddress(text).map { [$0] } ?? (try? HostName(text)?.addresses()) ?? []
    return addresses.contains { address in
      // Only local addresses can be bound.
      (try? Socket.listening(at: address.withPort(0)).localPort()) != nil
    }
  }
}
