/// How a connection reaches this node, and so who else could read it if it were not encrypted.
package enum ConnectionSource: Equatable, Sendable {
  /// A client in the node's own process.
  case thisProcess
  /// The socket in the node's data directory, which its owner alone can open.
  case dataDirectory
  /// A unix socket: the system lets in who may open its path.
  case unixSocket
  /// A program on this machine.
  case loopback
  case network
}

/// Who is at the other end of an encrypted connection: what its certificate says, which the driver has checked.
package struct PeerCertificate: Equatable, Sendable {
  /// The common name of its subject, which names a user; empty if it has none.
  package let commonName: String
  /// Whether it comes from the authority for members and may serve as a server: without that it never speaks as a member.
  package let canBeMember: Bool
  /// The hosts that it is valid for: numeric addresses, and names in lower case, which may begin with `*.`.
  package let hosts: [String]

  package init(commonName: String, canBeMember: Bool, hosts: [String]) {
    self.commonName = commonName
    self.canBeMember = canBeMember
    self.hosts = hosts
  }

  /// Whether it is valid for a host, which is a numeric address or a name.
  ///
  /// A `*` stands for exactly one label, the first one (RFC 6125).
  package func isValid(for host: String) -> Bool {
    let host = host.lowercased()
    if hosts.contains(host) { return true }
    guard !host.contains(":"), host.contains(where: \.isLetter), let dot = host.firstIndex(of: "."),
      dot > host.startIndex
    else { return false }
    return hosts.contains("*" + host[dot...])
  }
}

/// Which connections have to be encrypted.
package enum Encryption: Equatable, Sendable {
  /// None can be: the node has no certificate.
  case off
  /// Those whose other side wants it, while a cluster changes over.
  case accepted
  /// All that come over a network address; a unix socket and this process need none.
  case required
}
