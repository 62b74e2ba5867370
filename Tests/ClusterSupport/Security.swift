import RoostPlatform
import RoostWire
import Foundation
package import TestSupport
package import Testing

/// Support for running the end-to-end tests with TLS and authentication enabled.
///
/// Set `ROOST_SECURE=1` to enable it. Clients and `kvctl` read the CA and token paths from
/// environment variables, as they would in production.
package enum Security {
  package static let isEnabled = ProcessInfo.processInfo.environment["ROOST_SECURE"] != nil

  /// The token of every cluster's first admin.
  package static let token = "the-token-of-all-tests"

  /// A trait that skips a suite when `ROOST_SECURE` is set.
  ///
  /// Use it for suites that set up TLS and authentication themselves.
  package static let skipInSecureMode = ConditionTrait.disabled(
    if: isEnabled,
    "incompatible with ROOST_SECURE"
  )

  /// The CA that signs all node certificates, or `nil` if TLS is disabled.
  package static let authority: TestCertificateAuthority? = {
    guard isEnabled else { return nil }
    guard let authority = try? TestCertificateAuthority() else {
      preconditionFailure("ROOST_SECURE requires openssl to generate certificates")
    }
    let file = authority.directory + "/token"
    let didCreateFile = FileManager.default.createFile(
      atPath: file,
      contents: Data(token.utf8),
      attributes: [.posixPermissions: 0o600]
    )
    precondition(didCreateFile, "failed to create token file \(file)")
    Process.setEnvironment("ROOST_TLS_CA", authority.certificate)
    Process.setEnvironment("ROOST_TOKEN_FILE", file)
    return authority
  }()

  /// Enables authentication, retrying until the cluster has a leader.
  package static func enableAuthentication(through socket: String) throws {
    let start = ContinuousClock.now
    while ContinuousClock.now - start < patience {
      let change = UserChange.setAuthEnabled(true, initialAdmin: Credential(token: token))
      if let adminClient = try? WireClient(to: socket),
        case .inspection? = try? adminClient.runOneShot(.user(change))
      {
        return
      }
      usleep(20_000)
    }
    throw WireClient.MissingResponseError(expected: "authentication to be enabled")
  }
}
