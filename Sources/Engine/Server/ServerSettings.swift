package import RoostCodec
package import RoostBase

/// What a server must be told.
package struct ServerSettings: Sendable {
  /// A member as the operator has named it.
  package struct Peer: Equatable, Sendable {
    package let id: NodeID
    package let address: String

    package init(id: NodeID, address: String) {
      self.id = id
      self.address = address
    }
  }

  package var id: NodeID
  package var cluster: ClusterID
  /// The founding members with their addresses, ordered by id.
  package var peers: [Peer] = []
  /// Whether an empty log may be the first start of a new cluster.
  package var allowsBootstrap = false

  /// How long a connection to a member may take until both have greeted.
  package var dialTimeout = Duration.milliseconds(500)
  /// How long a connection to a member may leave a probe unanswered before it is dialled again.
  package var probeTimeout = Duration.milliseconds(600)
  package var handshakeTimeout = Duration.seconds(5)
  package var frameTimeout = Duration.seconds(30)
  package var progressInterval = Duration.seconds(5)
  /// How long a stopping node waits for what is under way, and for another leader.
  package var shutdownGracePeriod = Duration.milliseconds(600)

  package var connectionLimit = 20_000
  /// Above it nothing more is read from a connection; at four times as much it is closed.
  package var outboxByteLimit = 4 << 20
  /// What may be held for all clients together; above it the one that holds most is closed.
  package var heldByteLimit = 64 << 20
  /// What one turn reads from all clients.
  package var maxClientBytesPerTurn = 1 << 20
  /// How many bytes of replies a turn collects before it reads no further requests.
  package var maxReplyBytesPerTurn = 4 << 20

  /// The protocols served in addition to the native one.
  package var frontends: [Frontend] = []

  /// Whether the audit trail tells of each write, and not only of what operators do.
  package var auditsWrites = false

  /// How the log gets onto the disk, for the status.
  package var journalBackEnd = ""
  /// Which connections have to be encrypted.
  package var encryption = Encryption.off
  /// The host of an address, as certificates name it; nil: the driver can't dial that.
  ///
  /// It depends on the text alone.
  package var host: @Sendable (_ address: String) -> String?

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
