import RoostBase
package import RoostCodec
import RoostWire

/// A connection identifier, made up of a table slot and a generation.
///
/// The generation lets the server ignore late events for an earlier connection in the same slot.
package struct ConnectionID: Hashable, Sendable {
  /// The slot and generation packed into one integer, for use in the event loop and in tickets.
  package let token: UInt64

  package init(token: UInt64) { self.token = token }
  init(slot: Int, generation: UInt32) { token = UInt64(generation) << 32 | UInt64(slot) }

  /// The owner of the server's own requests to open node sessions.
  static let nodeSessions = ConnectionID(token: .max)
  /// The owner of the reads that bring the user table up to date before a credential is rejected.
  static let authenticationCheck = ConnectionID(token: .max - 1)

  package var slot: Int { Int(token & 0xFFFF_FFFF) }
  var generation: UInt32 { UInt32(token >> 32) }
}

/// The state of a connection, including its protocol, peer identity, and buffers.
package struct Connection: Sendable {
  /// The sessions whose lock events are routed to a connection.
  struct SessionRoutes: Sendable {
    var keys: [ConnectionTable.RouteKey] = []
    /// The session that most recently sent a request.
    var lastSession = SessionID.zero
    /// The highest sequence number of the recent requests in `lastSession`.
    var lastSequence: UInt64 = 0
    /// The credential sent with the most recent request in `lastSession`.
    var lastCredential = Credential.none
  }

  /// The memory that a connection retains outside its codec and its buffers.
  struct RetainedMemory: Sendable {
    /// The driver's TLS state.
    var transportByteCount = 0
    /// The watches, session routes, and retry slots, as of their last measurement.
    var tableByteCount = 0
    /// The watches that have been requested but haven't started yet.
    var pendingWatchByteCount = 0

    var byteCount: Int {
      Server.connectionByteCount + transportByteCount + tableByteCount + pendingWatchByteCount
    }
  }

  /// The number of times the slot has been freed.
  var generation: UInt32 = 0
  /// A number that is higher for a connection that was opened later.
  var serial = 0
  /// The lifecycle state, which only ``Server/handle(_:on:)`` may change.
  var admission: Admission
  var codec: ConnectionProtocol
  var codecStatus = CodecStatus()
  package var outbox = Outbox()
  /// The size of the output that the last flush left in the outbox.
  var unflushedByteCount = 0
  package var source: ConnectionSource
  /// The IP address of an inbound connection, or `nil` if it has none.
  var address: String?
  /// Whether the connection uses TLS.
  package var isEncrypted = false
  /// The peer's certificate, or `nil` if it didn't present one.
  package var certificate: PeerCertificate?
  var gate = AuthenticationGate.ConnectionState()
  var charge = MemoryCharge()
  var retained = RetainedMemory()
  /// The time at which the connection was opened, or last moved to another account.
  var accountChangedAt = Instant(nanoseconds: 0)
  /// Whether the client's first bytes are those of a TLS handshake.
  var startsWithHello = false
  /// Whether the TLS client has hinted that it is a member with ``Server/memberHint(for:)``.
  var hasMemberHint = false
  /// Whether the node has done the expensive part of a TLS handshake.
  var hasAnsweredHandshake = false
  var flow = FlowControl()
  var activity = ClientActivity()
  /// The earliest pending entry for this connection in the codec timer queue.
  var timerDeadline = Instant.distantFuture
  var routes = SessionRoutes()
  /// The name of the worker that this connection hosts, or `nil` if it has a socket.
  var workerName: UInt64?

  /// Whether the connection is queued for flushing.
  var isDirty = false
  /// Whether the connection is queued to send watch events.
  var hasEvents = false

  /// Whether the connection is safe from eavesdropping because it is encrypted or local.
  package var isPrivate: Bool { isEncrypted || source != .network }
}
