import RoostClientCore
package import RoostPlatform

/// The endpoints, credentials, and timeouts that a client uses.
public struct ClientConfiguration: Sendable {
  /// The addresses of cluster members, such as `127.0.0.1:7401` or `kv.example.org:7401`.
  ///
  /// So that the client can fail over, list several members, a name that resolves to several, or a
  /// TCP load balancer. A name is resolved again for each new connection.
  public var endpoints: [String]
  /// Whether to start with the first endpoint, such as the nearest member.
  ///
  /// By default, a client tries them in random order, so that a fleet spreads over the members.
  public var prefersFirstEndpoint = false
  /// The TLS configuration, or `nil` to use plaintext connections.
  public var tls: ClientTLS?
  /// The time limit for each call, including all retries and all attempts of a transaction.
  ///
  /// A call that pages through data has this time for each page. Time spent waiting for a lock, a
  /// change, or a queue element doesn't count.
  public var timeout: Duration = .seconds(5)
  /// The time that ``ClusterClient/close()`` waits for the closures that it has canceled.
  public var shutdownTimeout: Duration = .seconds(10)
  /// Whether a call fails before its timeout if the cluster is evidently down.
  ///
  /// That is the case once every endpoint has failed twice, or after three seconds without a
  /// leader. This is useful for interactive tools.
  public var failsFast = false
  /// The maximum span of the session's unacknowledged requests, which tests can lower.
  package var requestWindow = ClientSettings().requestWindow
  /// The session TTL, or `nil` to disable sessions.
  ///
  /// If the client doesn't renew its session within this time, the cluster expires the session and
  /// releases its locks. Disabling sessions saves a round trip for programs that make only a few
  /// requests, but makes locks unavailable. The TTL must exceed three round trips to the cluster.
  public var sessionLifetime: Duration? = .seconds(10)
  /// A label whose first 256 bytes identify this client in session and lock listings.
  public var label = ""
  /// The path of a file that contains the user's token, for clusters that require authentication.
  ///
  /// The file is reloaded every few seconds. To rotate a token without a restart, write the new
  /// token to the file, wait ten seconds, and then remove the old token from the cluster.
  ///
  /// A client with a token connects only to loopback addresses and Unix sockets, unless ``tls`` is
  /// set.
  public var tokenFile: String?
  /// Callbacks for logging, metrics, and tracing.
  public var hooks = ClientHooks()

  /// Creates a configuration with default settings.
  ///
  /// - Parameter endpoints: The member addresses. Defaults to a local three-node cluster.
  public init(endpoints: [String] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]) {
    self.endpoints = endpoints
  }

  /// Creates a configuration from the environment variables that `kvctl` uses.
  ///
  /// `ROOST_ENDPOINTS` is a comma-separated list of endpoints and defaults to a local cluster.
  /// `ROOST_TLS_CA`, `ROOST_TLS_CERTIFICATE`, `ROOST_TLS_KEY`, and `ROOST_TOKEN_FILE` are file
  /// paths. Run `./cluster.sh env` to print the variables for a local cluster.
  ///
  /// - Returns: The configuration, with defaults for any unset variables.
  public static func fromEnvironment() -> ClientConfiguration {
    var configuration = ClientConfiguration()
    if let endpointList = Process.environment("ROOST_ENDPOINTS") {
      configuration.endpoints = endpointList.split(separator: ",").map { String($0) }
    }
    configuration.tls = .fromEnvironment()
    configuration.tokenFile = Process.environment("ROOST_TOKEN_FILE")
    return configuration
  }
}

/// The PEM files that a client uses for TLS.
///
/// The files are checked for changes before each new connection, so you can rotate them at any
/// time.
public struct ClientTLS: Sendable, Equatable {
  /// The path of the CA bundle used to verify server certificates.
  package var authority: String
  /// The path of the client certificate for mutual TLS.
  ///
  /// The certificate's common name identifies the user.
  package var certificate: String?
  /// The path of the client's private key, which must not be world-readable.
  package var key: String?

  /// Creates a TLS configuration.
  ///
  /// - Parameters:
  ///   - authority: The path of the CA bundle.
  ///   - certificate: The path of the client certificate, whose common name identifies the user.
  ///     Requires `key`.
  ///   - key: The path of the private key, which must not be world-readable. Requires
  ///     `certificate`.
  public init(authority: String, certificate: String? = nil, key: String? = nil) {
    self.authority = authority
    self.certificate = certificate
    self.key = key
  }

  /// Creates a configuration from `ROOST_TLS_CA`, `ROOST_TLS_CERTIFICATE`, and `ROOST_TLS_KEY`.
  ///
  /// - Returns: The configuration, or `nil` if none of them is set.
  package static func fromEnvironment() -> ClientTLS? {
    func file(_ name: String) -> String? {
      Process.environment("ROOST_TLS_" + name).flatMap { $0.isEmpty ? nil : $0 }
    }
    guard ["CA", "CERTIFICATE", "KEY"].contains(where: { file($0) != nil }) else { return nil }
    return ClientTLS(
      authority: file("CA") ?? "",
      certificate: file("CERTIFICATE"),
      key: file("KEY")
    )
  }

  /// Loads the certificates and private key from disk.
  package func certificates() throws(TLSError) -> TLSCertificates {
    guard !authority.isEmpty else { throw TLSError("TLS requires a CA certificate (ROOST_TLS_CA)") }
    guard (certificate == nil) == (key == nil) else {
      throw TLSError("TLS certificate and key must be specified together")
    }
    var paths = TLSFiles.Paths(authority: authority)
    if let certificate, let key { paths.identity = (certificate, key) }
    return try TLSCertificates(paths)
  }
}
