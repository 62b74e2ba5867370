package import RoostCodec
package import RoostBase
package import RoostReplica
package import RoostStorage

/// The configuration of a ``Server``.
package struct ServerSettings: Sendable {
  /// A member's configured ID and address.
  package struct Peer: Equatable, Sendable {
    package let id: NodeID
    package let address: String

    package init(id: NodeID, address: String) {
      self.id = id
      self.address = address
    }
  }

  /// The way in which the initial members create a cluster if they are all empty.
  package enum CreationMode: UInt8, Sendable {
    /// They wait for an operator's `InitRequest`.
    case onRequest
    /// They create an empty cluster by themselves.
    case bootstrap
    /// They create a cluster from the backup that the founder's driver loads at startup.
    case restore
  }

  package var id: NodeID
  package var cluster: ClusterID
  /// The name from which ``cluster`` was derived, or an empty string if there is none.
  package var clusterName = ""
  /// The initial members, sorted by ID.
  ///
  /// The first one is the *founder*, which is the only node that can create the cluster.
  package var peers: [Peer] = []
  package var creationMode = CreationMode.onRequest
  /// The time for which an empty node waits before a leader replaces its member automatically, or
  /// `nil` if only an admin can replace members.
  package var autoReplaceDelay: Duration?

  /// Creates the source of a backup in etcd's format, which the server itself doesn't know.
  package var makeEtcdSnapshot: (@Sendable (SnapshotToSave, ClusterID) -> any BackupSource)?

  /// The timeout for connecting to a member and completing the handshake.
  package var dialTimeout = Duration.milliseconds(500)
  /// The time to wait for a probe reply before redialing a member.
  package var probeTimeout = Duration.milliseconds(600)
  package var handshakeTimeout = Duration.seconds(5)
  package var frameTimeout = Duration.seconds(30)
  package var progressInterval = Duration.seconds(5)
  /// The timeout that applies separately to two shutdown phases: draining requests and transferring
  /// leadership.
  package var shutdownGracePeriod = Duration.milliseconds(600)

  package var connectionLimit = 20_000
  /// The limit on a connection's unsent output and, separately, on its requests in flight.
  ///
  /// Above either limit, the server stops reading the connection's requests.
  package var outboxByteLimit = 4 << 20
  /// The memory for all clients' buffers, beyond which large requests and replies must wait.
  package var maxClientBufferBytes = 112 << 20
  /// The memory for the state of users' connections, beyond which new state is rejected.
  package var maxClientStateBytes = 1 << 30
  /// The ceiling on the state of a user that isn't an admin, not counting its TLS sessions.
  package var maxUserStateBytes = 192 << 20
  /// The memory for all unauthenticated connections, beyond which the oldest are closed.
  package var maxUnauthenticatedBytes = 64 << 20
  /// The memory that each connection may use without counting toward `maxClientBufferBytes`.
  package var clientAllowanceBytes = 16 << 10
  /// The number of connections that may exceed `maxClientBufferBytes` to finish a large request.
  package var maxBufferLoans = 4
  /// The number of deferred queries at which a client that isn't reading can't add more.
  package var maxDeferredQueries = 256
  /// The maximum number of connections that send watch events in one turn.
  package var eventSendLimit = 3
  /// The size of all requests in flight above which clients are slowed down.
  ///
  /// This is enough to keep the leader's log writes busy.
  package var requestBacklogBytes = 12 << 20
  /// The maximum number of requests in flight on one connection.
  package var maxRequestsInFlight = 4096
  /// The maximum number of bytes to read ahead for a codec that isn't consuming input.
  package var readAheadLimit = 1 << 18
  /// The number of bytes read from members after which each link gets only one more read.
  package var memberBytesPerTurn = 2 << 20
  /// The work after which a turn leaves the remaining clients to be flushed in the next one.
  package var sendWorkLimit = 4 << 20
  /// The work after which a part of a backup is sent even if it is empty.
  package var backupPartWork = 256 << 10
  /// The work in one turn for each of handling requests and producing replies.
  ///
  /// Applying the log gets half as much. See `WorkBudget` for the unit.
  package var turnBudget = 2 << 20
  /// The protocols served in addition to the native one.
  package var frontends: [Frontend] = []

  /// Whether the audit log includes client writes in addition to administrative actions.
  package var auditsWrites = false
  /// Whether to emit a notice for each reply, for tracing.
  package var reportsReplies = false

  /// The version in the node status.
  ///
  /// The default is the same in debug and release builds, so that a simulation exchanges the same
  /// bytes in both.
  package var version = Program.release
  /// The name of the journal's I/O backend, as reported in the node status.
  package var journalBackend = ""
  /// The TLS policy for incoming connections.
  package var encryption = Encryption.off
  /// Whether TLS clients need a certificate for everything but health probes.
  package var requiresClientCertificate = false
  /// Whether TLS clients need a certificate while authentication is off.
  package var rejectsAnonymousClients = false
  /// The names of this node in addition to the host of its member address.
  package var hostNames: [String] = []
  /// Returns an address's host as it appears in certificates, or `nil` if the address is invalid.
  ///
  /// This must be a pure function.
  package var host: @Sendable (_ address: String) -> String?
  /// Returns whether an address is reachable only from this machine.
  ///
  /// This must be a pure function. The default suits drivers that don't use a real network.
  package var isLoopback: @Sendable (_ address: String) -> Bool = { _ in true }
  /// The address that this node listens on, if the driver has one.
  package var listenAddress: String?
  /// Whether auth is enabled at the end of the recovered log, or `nil` if the driver didn't check.
  package var isAuthEnabledInLog: Bool?

  package init(
    id: NodeID,
    cluster: ClusterID,
    host: @escaping @Sendable (_ address: String) -> String?
  ) {
    self.id = id
    self.cluster = cluster
    self.host = host
  }
}
