/// The TLS settings that a node uses to encrypt and authenticate connections.
///
/// All files must be in PEM format. The node checks them for changes every 10 seconds and uses
/// updated certificates for new connections without a restart.
public struct NodeTLS: Sendable, Equatable {
  /// The path of a file containing the node's certificate, followed by any intermediate
  /// certificates.
  ///
  /// The certificate must be valid for the node's member address and allow both server and client
  /// authentication.
  package var certificate: String
  /// The path of the certificate's private key, which must not be world-readable.
  package var key: String
  /// The path of the CA certificates used to verify clients.
  ///
  /// They are also used to verify members, unless ``memberAuthority`` is set.
  package var authority: String
  /// The path of the CA certificates used to verify members, or `nil` to use those for clients.
  public var memberAuthority: String?
  /// Whether clients must present a certificate.
  ///
  /// Members must always present one. The HTTP probes `/livez` and `/readyz` never need one.
  public var requiresClientCertificate = false
  /// Whether to also accept plaintext connections from members and clients while migrating a
  /// running cluster to TLS.
  public var acceptsPlaintext = false

  /// Creates TLS settings from the three required files.
  ///
  /// - Parameters:
  ///   - certificate: The path of the node's certificate chain. It must be valid for the node's
  ///     member address, and allow both server and client authentication.
  ///   - key: The path of the private key, which must not be world-readable.
  ///   - authority: The path of the trusted CA certificates.
  public init(certificate: String, key: String, authority: String) {
    self.certificate = certificate
    self.key = key
    self.authority = authority
  }
}
