import RoostPlatform
import RoostServer

/// The certificates of a running node, and what its operator is told of them.
struct NodeCertificates {
  /// How often the files are looked at, and how often their end is mentioned, nanoseconds.
  private static let interval: UInt64 = 10_000_000_000
  private static let warningInterval: UInt64 = 86_400_000_000_000
  /// From how long before its end a certificate is mentioned, seconds.
  private static let expiryWarningSeconds: Int64 = 14 * 86_400

  let acceptsPlain: Bool
  private var certificates: TLSCertificates
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private var nextPollAt: UInt64 = 0
  private var nextWarningAt: UInt64 = 0
  /// Why the newest files can't be used; nil: they are in use.
  private(set) var fault: String?

  init(
    _ tls: NodeTLS,
    for host: String?,
    log: (@Sendable (LogLevel, String) -> Void)?
  ) throws(NodeError) {
    acceptsPlain = tls.acceptsPlain
    self.log = log
    do throws(TLSError) {
      certificates = try TLSCertificates(
        TLSFiles.Paths(
          authority: tls.authority,
          memberAuthority: tls.memberAuthority,
          identity: (tls.certificate, tls.key)
        ),
        accepting: .accepting(clientsNeedCertificate: tls.clientsNeedCertificate)
      )
    } catch {
      throw .configuration("\(error)")
    }
    guard let host, let own = certificates.accepting?.localCertificate else { return }
    guard PeerCertificate(commonName: "", canBeMember: true, hosts: own.hosts).isValid(for: host)
    else {
      throw .configuration(
        """
        other members would refuse \(tls.certificate): it is valid for \(own.hostsDescription), and this member's address is \(host)
        """
      )
    }
  }

  var dialing: TLSContext { certificates.dialing }
  var accepting: TLSContext? { certificates.accepting }
  /// When the first certificate ends, in seconds since 1970.
  var expiry: Int64 { certificates.dialing.end ?? 0 }

  /// Looks at the files if that is due, or at once.
  mutating func poll(now: UInt64, force: Bool = false) {
    guard force || now >= nextPollAt else { return }
    nextPollAt = now + Self.interval
    do throws(TLSError) {
      if try certificates.refresh() {
        log?(
          .info,
          "new certificates are in use, until \(CalendarTime(second: UInt64(max(0, expiry))))"
        )
        nextWarningAt = 0
      }
      fault = nil
    } catch {
      if fault != "\(error)" {
        log?(.error, "the new certificates can't be used, so the old ones stay: \(error)")
      }
      fault = "\(error)"
    }
    guard now >= nextWarningAt,
      expiry - Int64(SystemClock.wallClock().seconds) < Self.expiryWarningSeconds
    else {
      return
    }
    nextWarningAt = now + Self.warningInterval
    log?(
      .warning,
      "this node's certificate ends on \(CalendarTime(second: UInt64(max(0, expiry)))): replace the file, nothing has to be restarted"
    )
  }
}
