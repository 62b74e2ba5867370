import RoostClientCore
package import RoostPlatform

/// How to reach a cluster, and how patiently.
public struct ClientConfiguration: Sendable {
  /// Members, such as `127.0.0.1:7401` or `kv.example.org:7401`; more than one, so that one may be down.
  ///
  /// A name is looked up when it is needed, and again when what was found does not answer. It may stand for several members.
  public var endpoints: [String]
  /// The files with which connections are encrypted, and nodes prove who they are; nil: everything is sent as it is.
  public var tls: ClientTLS?
  /// How long a call may take, retries included.
  public var timeout: Duration = .seconds(5)
  /// Whether a call fails as soon as every endpoint has refused twice, instead of trying until its timeout: for people who
  /// wait at a terminal.
  public var failsFast = false
  /// How long the cluster remembers this client without a sign of life, and locks stay held; nil: every request stands for itself,
  /// which saves a round trip for programs that make only a few, and there are no locks.
  public var sessionLifetime: Duration? = .seconds(10)
  /// Who this is, for people who look at the cluster's sessions and locks.
  public var label = ""
  /// A file that holds the token of a user, for clusters that check rights.
  ///
  /// It is read again every few seconds, so that a token can be exchanged while the client works: put the new one there, wait ten
  /// seconds, and remove the old one from the cluster.
  public var tokenFile: String?
  /// How long the nodes may answer that they have no leader before a call gives up.
  package var quorumTimeout = ClientSettings().quorumTimeout
  /// What the application wants to be told, for its log, metrics and traces.
  public var hooks = ClientHooks()

  /// A configuration with the defaults of a local cluster.
  public init(endpoints: [String] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]) {
    self.endpoints = endpoints
  }

  /// The endpoints that `kvctl` would use: those of `KVCTL_ENDPOINTS`, separated by commas, or a local cluster's; with the files
  /// that `KVCTL_TLS_CA`, `KVCTL_TLS_CERTIFICATE`, `KVCTL_TLS_KEY` and `ROOST_TOKEN_FILE` name.
  ///
  /// `./cluster.sh env` prints the variables for a cluster on this machine.
  public static func fromEnvironment() -> ClientConfiguration {
    var configuration = ClientConfiguration()
    if let named = Process.environment("KVCTL_ENDPOINTS") {
      configuration.endpoints = named.split(separator: ",").map { String($0) }
    }
    configuration.tls = .fromEnvironment()
    configuration.tokenFile = Process.environment("ROOST_TOKEN_FILE")
    return configuration
  }
}

/// The files with which a client encrypts its connections, all of them PEM.
///
/// They are looked at again for each new connection, so they may be exchanged at any time.
public struct ClientTLS: Sendable, Equatable {
  /// Certificates of those who sign the nodes' certificates.
  public var authority: String
  /// The client's own certificate, for nodes that ask for one; its common name is the user.
  public var certificate: String?
  /// The certificate's key, which not every user of the machine may read.
  public var key: String?

  /// Names the files; certificate and key come together.
  public init(authority: String, certificate: String? = nil, key: String? = nil) {
    self.authority = authority
    self.certificate = certificate
    self.key = key
  }

  /// The files that `KVCTL_TLS_CA`, `KVCTL_TLS_CERTIFICATE` and `KVCTL_TLS_KEY` name; nil without the first.
  public static func fromEnvironment() -> ClientTLS? {
    func file(_ name: String) -> String? {
      Process.environment("KVCTL_TLS_" + name).flatMap { $0.isEmpty ? nil : $0 }
    }
    // `KVCTL_TLS_AUTHORITY` is the former name of `KVCTL_TLS_CA`.
    return (file("CA") ?? file("AUTHORITY")).map {
      ClientTLS(authority: $0, certificate: file("CERTIFICATE"), key: file("KEY"))
    }
  }

  /// Reads the files.
  package func certificates() throws(TLSError) -> TLSCertificates {
    guard (certificate == nil) == (key == nil) else {
      throw TLSError("a certificate and its key come together: name both files, or none")
    }
    var paths = TLSFiles.Paths(authority: authority)
    if let certificate, let key { paths.identity = (certificate, key) }
    return try TLSCertificates(paths)
  }
}
