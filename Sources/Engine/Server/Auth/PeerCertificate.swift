/// The origin of a connection, used to decide whether unencrypted traffic could be intercepted.
package enum ConnectionSource: Equatable, Sendable {
  /// An in-process client.
  case thisProcess
  /// The admin socket in the data directory, which only the directory's owner can open.
  case dataDirectory
  /// A Unix domain socket, protected by file permissions.
  case unixSocket
  /// A TCP connection over the loopback interface.
  case loopback
  case network
}

/// The identity from a TLS peer's certificate, which the driver has already verified.
package struct PeerCertificate: Equatable, Sendable {
  /// The subject's common name, used as the user name, or an empty string if there is none.
  package let commonName: String
  /// Whether the certificate can authenticate a cluster member.
  ///
  /// A member certificate must be issued by the peer CA, allow server authentication, and be
  /// presented over TLS 1.3.
  package let canBeMember: Bool
  /// The IP addresses and lowercase DNS names that the certificate covers, including `*.`
  /// wildcards.
  package let hosts: [String]

  package init(commonName: String, canBeMember: Bool, hosts: [String]) {
    self.commonName = commonName
    self.canBeMember = canBeMember
    self.hosts = hosts
  }

  /// Returns whether the certificate covers the given IP address or DNS name.
  ///
  /// A wildcard matches only the leftmost label (RFC 6125).
  package func isValid(for host: String) -> Bool {
    let host = host.lowercased()
    if hosts.contains(host) { return true }
    guard !host.contains(":"), host.contains(where: \.isLetter), let dot = host.firstIndex(of: "."),
      dot > host.startIndex
    else { return false }
    return hosts.contains("*" + host[dot...])
  }
}

/// The TLS policy for incoming connections.
package enum Encryption: Equatable, Sendable {
  /// TLS is disabled because the node has no certificate.
  case off
  /// Both TLS and plaintext are accepted, which allows a rolling migration.
  case accepted
  /// TCP connections must use TLS. Unix domain sockets and in-process clients are exempt.
  case required
}
