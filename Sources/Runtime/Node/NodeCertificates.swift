import RoostPlatform
import RoostServer

/// The certificates of a running node, and what its operator is told of them.
struct NodeCertificates {
  /// How often the files are looked at, and how often their end is mentioned, nanoseconds.
  private static let interval: UInt64 = 10_000_000_000
  private static let mentionInterval: UInt64 = 86_400_000_000_000
  /// From how long before its end a certificate is mentioned, seconds.
  private static let mentionTime: Int64 = 14 * 86_400

  let acceptsPlain: Bool
  private var certificates: TLSCertificates
  private let log: (@Sendable (LogLevel, String) -> Void)?
  private var nextLook: UInt64 = 0
  private var nextMention: UInt64 = 0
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
    guard let host, let own = certificates.accepting?.own else { return }
    guard PeerCertificate(commonName: "", mayBeMember: true, hosts: own.hosts).isValid(for: host)
    else {
      throw .configuration(
        """
        other members would refuse \(tls.certificate): it is valid for \(own.shownHosts), and this member's address is \(host)
        """
      )
    }
  }

  var dialling: TLSContext { certificates.dialling }
  var accepting: TLSContext? { certificates.accepting }
  /// When the first certificate ends, in seconds since 1970.
  var end: Int64 { certificates.dialling.end ?? 0 }

  /// Looks at the files if that is due, or at once.
  mutating func look(now: UInt64, atOnce: Bool = false) {
    guard atOnce || now >= nextLook else { return }
    nextLook = now + Self.interval
    do throws(TLSError) {
      if try certificates.refresh() {
        log?(
          .info,
          "new certificates are in use, until \(CalendarTime(second: UInt64(max(0, end))))"
        )
        nextMention = 0
      }
      fault = nil
    } catch {
      if fault != "\(error)" {
        log?(.error, "the new certificates can't be used, so the old ones stay: \(error)")
      }
      fault = "\(error)"
    }
    guard now >= nextMention, end - Int64(Machine.wallClock().seconds) < Self.mentionTime else {
      return
    }
    nextMention = now + Self.mentionInterval
    log?(
      .warning,
      "this node's certificate ends on \(CalendarTime(second: UInt64(max(0, end)))): replace the file, nothing has to be restarted"
    )
  }
}
