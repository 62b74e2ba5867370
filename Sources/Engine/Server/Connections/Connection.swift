package import RoostBase
package import RoostCodec
package import RoostWire

/// A connection's name: its slot in the server's table, and how often that slot was used before.
///
/// So a late event of an earlier connection in the same slot is known for what it is.
package struct ConnectionID: Hashable, Sendable {
  /// As one number, for the driver's loop and for tickets.
  package let token: UInt64

  package init(token: UInt64) { self.token = token }
  init(slot: Int, generation: UInt32) { token = UInt64(generation) << 32 | UInt64(slot) }

  package var slot: Int { Int(token & 0xFFFF_FFFF) }
  var generation: UInt32 { UInt32(token >> 32) }
}

/// One connection: its protocol, who is at the other end, and what waits in either direction.
package struct Connection: Sendable {
  enum Phase: Equatable, Sendable {
    /// Opened by this node; the other side has not greeted.
    case connecting(until: Instant)
    /// Opened by the other side, which has not said who it is.
    case handshaking(until: Instant)
    case open
  }

  /// Who is at the other end, once it said so.
  package enum Peer: Hashable, Sendable {
    case unknown
    case client
    case member(NodeID)
  }

  /// How often the slot was used before.
  var generation: UInt32 = 0
  package var exists = true
  var codec: ConnectionProtocol
  package var outbox = Outbox()
  /// Bytes that came and were not handled: the front of a request, or requests that are held back.
  var inputBuffer: [UInt8] = []
  /// When the request whose front is in ``inputBuffer`` began.
  var inputBufferedAt = Instant(nanoseconds: 0)
  var phase: Phase
  package var peer = Peer.unknown
  /// How it reaches this node.
  package var source: ConnectionSource
  /// Whether nobody on the way can read or change its bytes.
  package var isEncrypted = false
  /// What the other side has shown of itself; nil: no certificate.
  package var certificate: PeerCertificate?
  /// What the other side has shown of its user.
  package internal(set) var credential = Credential.none
  /// Whether it has shown a token that others could read.
  var sentTokenInPlaintext = false

  /// The session whose request came last, and all whose events go here.
  var lastSession = SessionID.zero
  var sessions: [SessionID] = []
  /// The credential sent with the most recent request in `lastSession`.
  var lastSessionCredential = Credential.none
  /// Whether watches were asked for on it.
  var hasWatches = false

  /// It waits in the list of those to be read.
  var isReadable = false
  /// Nothing is read from it before answers have left.
  var isReadPaused = false
  /// It waits in the list of those that have something to send.
  var isDirty = false
  /// It waits for its turn to send watch events.
  var hasEvents = false
  /// It closes once what waits was sent, as far as the other side takes it at once.
  var isClosing = false
  /// What the server's budget counts for it.
  var countedByteCount = 0

  /// Whether nobody but the other side and this machine learns what is sent on it.
  package var isPrivate: Bool { isEncrypted || source != .network }

  var isMember: Bool { if case .member = peer { true } else { false } }
}
