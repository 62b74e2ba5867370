import RoostPlatform
import RoostServer

/// Manages a node's TLS certificates, reloading them when they change and warning before they
/// expire.
struct NodeCertificates {
  /// The intervals between reload checks and between expiry warnings, in nanoseconds.
  private static let pollInterval: UInt64 = 10_000_000_000
  private static let warningInterval: UInt64 = 86_400_000_000_000
  /// The remaining certificate lifetime below which warnings are logged.
  private static let expiryWarningSeconds: Int64 = 14 * 86_400

  let acceptsPlaintext: Bool
  private var certificates: TLSCertificates
  private let log: (@Sendable (RoostLogLevel, String) -> Void)?
  private var nextPollAt: UInt64 = 0
  private var nextWarningAt: UInt64 = 0
  /// The error from the last reload, or `nil` if it succeeded.
  private(set) var reloadError: String?

  init(
    _ tls: NodeTLS,
    for host: String?,
    log: (@Sendable (RoostLogLevel, String) -> Void)?
  ) throws(NodeError) {
    acceptsPlaintext = tls.acceptsPlaintext
    self.log = log
    do throws(TLSError) {
      certificates = try TLSCertificates(
        TLSFiles.Paths(
          authority: tls.authority,
          memberAuthority: tls.memberAuthority,
          identity: (tls.certificate, tls.key)
        ),
        accepting: .accepting
      )
    } catch {
      throw .configuration("\(error)")
    }
    guard let host, let certificate = certificates.serverContext?.localCertificate else { return }
    guard
      PeerCertificate(commonName: "", canBeMember: true, hosts: certificate.hosts).isValid(
        for: host
      )
    else {
      throw .configuration(
        """
        peers would reject \(tls.certificate): it is valid for \(certificate.hostsDescription), \
        but this member's address is \(host)
        """
      )
    }
  }

  var clientContext: TLSContext { certificates.clientContext }
  var serverContext: TLSContext? { certificates.serverContext }
  /// The earliest certificate expiry time, in seconds since the Unix epoch.
  var expiry: Int64 { certificates.clientContext.expiresAt ?? 0 }

  /// Reloads changed files and checks for upcoming expiry if a poll is due or `force` is set.
  mutating func poll(now: UInt64, force: Bool = false) {
    guard force || now >= nextPollAt else { return }
    nextPollAt = now + Self.pollInterval
    do throws(TLSError) {
      if try certificates.refresh() {
        log?(
          .info,
          "reloaded TLS certificates, valid until \(CalendarTime(second: UInt64(max(0, expiry))))"
        )
        nextWarningAt = 0
      }
      reloadError = nil
    } catch {
      if reloadError != "\(error)" {
        log?(.error, "cannot reload TLS certificates; keeping the current ones: \(error)")
      }
      reloadError = "\(error)"
    }
    guard now >= nextWarningAt,
      expiry - Int64(SystemClock.wallClock().seconds) < Self.expiryWarningSeconds
    else {
      return
    }
    nextWarningAt = now + Self.warningInterval
    log?(
      .warning,
      """
      this node's certificate expires on \(CalendarTime(second: UInt64(max(0, expiry)))); \
      replace the file (no restart required)
      """
    )
  }
}
