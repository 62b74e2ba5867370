/// The files and rules with which a node encrypts its connections, and knows who is at their other ends.
///
/// All files are PEM. They are looked at every 10 seconds: new connections get new certificates, without a restart.
public struct NodeTLS: Sendable, Equatable {
  /// The node's certificate, with those between it and the authority behind it.
  ///
  /// It must be valid for the node's address among the members, and may serve as a server's and as a client's.
  public var certificate: String
  /// The certificate's key, which not every user of the machine may read.
  public var key: String
  /// Certificates of those who sign clients' certificates, and members' too unless they have an authority of their own.
  public var authority: String
  /// Certificates of those who sign members' certificates; nil: ``authority``.
  public var memberAuthority: String?
  /// Whether clients must show a certificate; members always must.
  public var clientsNeedCertificate = false
  /// Whether connections without TLS are taken too, of members and clients: for as long as a running cluster changes over.
  public var acceptsPlain = false

  /// The three files that a node needs.
  public init(certificate: String, key: String, authority: String) {
    self.certificate = certificate
    self.key = key
    self.authority = authority
  }
}
