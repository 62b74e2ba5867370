import RoostCLI
import RoostClient
import RoostPlatform

/// The paths of a client's credentials, as far as one source gives them.
///
/// The Python client combines its sources by the same rules, in `_settings.py`.
struct CredentialFiles: Equatable {
  var authority: String?
  var certificate: String?
  var key: String?
  var token: String?

  static var environment: Self {
    func path(_ name: String) -> String? {
      Process.environment(name).flatMap { $0.isEmpty ? nil : $0 }
    }
    return Self(
      authority: path("ROOST_TLS_CA"),
      certificate: path("ROOST_TLS_CERTIFICATE"),
      key: path("ROOST_TLS_KEY"),
      token: Process.environment("ROOST_TOKEN_FILE")
    )
  }

  static func options(_ arguments: inout Arguments) throws(UsageError) -> Self {
    Self(
      authority: try arguments.value(of: "tls-ca"),
      certificate: try arguments.value(of: "tls-certificate"),
      key: try arguments.value(of: "tls-key"),
      token: try arguments.value(of: "token-file")
    )
  }

  /// Fills in the settings of a source with lower precedence.
  ///
  /// Its token is left out if this one has a certificate, because a token overrides a certificate.
  func overriding(_ other: Self) -> Self {
    Self(
      authority: authority ?? other.authority,
      certificate: certificate ?? other.certificate,
      key: key ?? other.key,
      token: token ?? (certificate == nil ? other.token : nil)
    )
  }

  /// Fills in a saved cluster's CA and, unless there is another certificate, its identity.
  func completed(from saved: ClusterList.Item?) -> Self {
    guard let saved else { return self }
    var files = self
    files.authority = authority ?? saved.tls?.authority
    if certificate == nil, key == nil {
      files.certificate = saved.tls?.certificate
      files.key = saved.tls?.key
    }
    if saved.sharesIdentity(with: try? files.tls()) {
      files.token = token ?? ClusterList.tokenFile(of: saved.name)
    }
    return files
  }

  /// Returns whether both this and the saved cluster have a CA, and their contents differ.
  func hasOtherAuthority(than saved: ClusterList.Item) -> Bool {
    guard let authority, let other = saved.tls?.authority, authority != other else { return false }
    let contents = [authority, other].map { try? WholeFile.read(Array($0.utf8), limit: 1 << 24) }
    return contents[0] == nil || contents[0] != contents[1]
  }

  func tls() throws(UsageError) -> ClientTLS? {
    if let authority { return ClientTLS(authority: authority, certificate: certificate, key: key) }
    guard certificate == nil, key == nil else {
      throw UsageError("a client certificate and key require --tls-ca or ROOST_TLS_CA")
    }
    return nil
  }
}
