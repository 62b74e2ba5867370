import RoostPlatform
import RoostWire
import Foundation
import TestSupport
import Testing

/// Clusters that encrypt and check rights, for tests that don't ask for it: `ROOST_SECURE=1 swift test --filter EndToEndTests`.
///
/// Clients and `kvctl` learn of it as they would elsewhere, from their environment.
enum Security {
  static let isOn = ProcessInfo.processInfo.environment["ROOST_SECURE"] != nil

  /// The token of every cluster's first admin.
  static let token = "the-token-of-all-tests"

  /// For suites that decide themselves what their clusters encrypt and check.
  static let ownClusters = ConditionTrait.disabled(if: isOn, "its clusters are as it wants them")

  /// Who signs the certificates of all nodes; nil: nothing is encrypted.
  static let authority: Authority? = {
    guard isOn else { return nil }
    guard let authority = try? Authority() else {
      preconditionFailure("ROOST_SECURE needs openssl, for certificates")
    }
    let file = authority.folder + "/token"
    let isThere = FileManager.default.createFile(
      atPath: file,
      contents: Data(token.utf8),
      attributes: [.posixPermissions: 0o600]
    )
    precondition(isThere, "the token needs a file")
    Process.setEnvironment("KVCTL_TLS_AUTHORITY", Array(authority.certificate.utf8))
    Process.setEnvironment("ROOST_TOKEN_FILE", Array(file.utf8))
    return authority
  }()

  /// Lets a cluster check rights from now on, once it has a leader.
  static func checkRights(through socket: String) throws {
    let start = ContinuousClock.now
    while ContinuousClock.now - start < .seconds(30) {
      let change = UserChange.setAuthEnabled(true, first: Credential(token: token))
      if let owner = try? WireClient(to: socket),
        case .inspection? = try? owner.once(.user(change))
      {
        return
      }
      usleep(20_000)
    }
    throw WireClient.Silence(waitedFor: "a cluster that checks rights")
  }
}
