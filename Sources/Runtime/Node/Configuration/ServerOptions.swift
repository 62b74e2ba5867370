import RoostBase
package import RoostOptions

/// The options of `kvd`, and of the config files that it shares with embedded nodes.
package enum ServerOptions {
  package static let protocols = ["native", "http", "etcd", "redis"]
  package static let all = Array(
    [cluster, network, tls, storage, tuning, diagnostics, notInConfigFile].joined()
  )

  /// The data directory of `--dev`.
  package static let developmentDirectory = "roost-dev"

  package static let cluster = [
    Option(
      "dev",
      help: """
        Run a single-node cluster for development, by default on \
        127.0.0.1:\(HostAddress.defaultPort) with its data in ./\(developmentDirectory)
        """
    ),
    Option(
      "cluster",
      .text("NAME"),
      help: """
        Unique name of the cluster, the same on every member. The cluster ID is derived from it
        """
    ),
    Option("cluster-id", .text("HEX"), help: "Unique ID of the cluster, instead of --cluster"),
    Option(
      "peers",
      .text("LIST"),
      help: """
        All initial members, including this one, as HOST[:PORT],... with IDs counting from 1, or \
        as 1=HOST[:PORT],... Must be the same on every member. The default port is \
        \(HostAddress.defaultPort)
        """
    ),
    Option(
      "id",
      .integer(1...UInt64.max),
      help: """
        This member's ID, starting at 1 (default: that of the peer that matches --listen, the \
        host name, or a local address)
        """
    ),
    Option(
      "host-name",
      .text("NAME"),
      help: "Name to look for in --peers (default: this machine's host name)"
    ),
    Option(
      "bootstrap",
      help: "For development: create a cluster without 'kvctl init' whenever all peers are empty"
    ),
    Option("join", help: "Run a node that isn't listed in --peers, which is then optional"),
    Option(
      "auto-replace",
      help: """
        As leader, replace members that restart with an empty data directory. Requires TLS, \
        unless all members are on loopback
        """
    ),
  ]

  package static let network = [
    Option(
      "listen",
      .text("ADDRESS"),
      help: """
        Address to listen on; 0.0.0.0:PORT means all interfaces (default: this member's \
        IP address in --peers, or all interfaces if it has a host name there)
        """
    ),
    Option(
      "allow-remote",
      help: "Allow plaintext and anonymous clients on a non-loopback address"
    ),
    Option(
      "protocols",
      .text("LIST"),
      default: protocols.joined(separator: ","),
      help: """
        Protocols to serve. native is always served. Metrics, health checks, and 'kvctl top' \
        need http; the etcd JSON gateway needs http and etcd
        """
    ),
    Option(
      "http-host",
      .text("NAMES"),
      help: """
        Comma-separated host names that HTTP/1.1 clients may use. Numeric addresses, \
        localhost, and the node's own names are always allowed
        """
    ),
  ]

  package static let tls = [
    Option("tls-certificate", .text("FILE"), help: "This node's certificate"),
    Option("tls-key", .text("FILE"), help: "This node's private key"),
    Option("tls-ca", .text("FILE"), help: "CA certificates for verifying clients and peers"),
    Option("tls-peer-ca", .text("FILE"), help: "Separate CA certificates for verifying peers"),
    Option(
      "tls-clients",
      .choice(["require"]),
      help: "Require client certificates. Peers always need one"
    ),
    Option(
      "tls",
      .choice(["require", "accept"]),
      default: "require",
      help: "Use accept to allow plaintext connections while migrating a cluster to TLS"
    ),
  ]

  package static let storage = [
    Option(
      "data-dir",
      .text("DIR"),
      help: "Directory for the log and snapshots, created if missing"
    ),
    Option(
      "allow-moved-data",
      help: """
        Accept a copied data directory, for one start. Only safe if the member was stopped \
        before the copy and hasn't run since
        """
    ),
    Option(
      "restore",
      .text("PATH"),
      help: """
        With --bootstrap, start from a backup file, an etcd snapshot, or a stopped member's data \
        directory. Pass it to every initial member; the one with the lowest ID reads it
        """
    ),
    Option(
      "bump-revision",
      .integer(1...StartMode.maxRevisionBump),
      help: """
        With --restore or --force-new-cluster, add this to the revision instead of setting it from \
        the clock or keeping etcd's
        """
    ),
    Option(
      "snapshot-threshold",
      mebibytes(upTo: 65_536),
      default: format(bytes: limits.snapshotBytes),
      help: "Minimum log growth between snapshots"
    ),
    Option(
      "segment-size",
      .size((16 << 20)...(4096 << 20)),
      default: format(bytes: limits.segmentBytes),
      help: "Maximum log file size, from 16MiB to 4GiB"
    ),
    Option(
      "scrub-rate",
      .size(0...(16 << 30)),
      default: format(bytes: limits.scrubBytesPerSecond),
      help: "Bytes per second to read in the background to find corruption"
    ),
    Option(
      "scrub-interval",
      .duration(.seconds(1) ... .seconds(30 * 86_400)),
      default: format(limits.scrubInterval),
      help: "Time between the starts of two background reads of all files"
    ),
    Option("no-io-uring", help: "Write the log on a thread instead of using io_uring"),
  ]

  package static let tuning = [
    Option(
      "heartbeat-interval",
      timeout,
      default: format(NodeTiming().heartbeat),
      help: "Time between leader heartbeats"
    ),
    Option(
      "election-timeout",
      timeout,
      help: "Time without a leader before an election (default: 10 round trips, from 300ms to 2s)"
    ),
    Option(
      "handshake-timeout",
      timeout,
      default: format(limits.handshakeTimeout),
      help: "Time limit for a new connection's handshake"
    ),
    Option(
      "frame-timeout",
      timeout,
      default: format(limits.frameTimeout),
      help: "Time limit for receiving a frame after its first byte"
    ),
    Option(
      "max-storage-quota",
      mebibytes(upTo: 1 << 24),
      help: """
        Upper limit on the storage quota that this node supports (default: about 3/8 of the \
        available memory)
        """
    ),
    Option(
      "max-connections",
      .integer(1...1_000_000),
      default: "\(limits.maxConnections)",
      help: "Maximum open connections, also limited by memory and 'ulimit -n'"
    ),
    Option(
      "max-send-buffer",
      .size(1024...(1 << 30)),
      default: format(bytes: limits.maxSendBufferBytes),
      help: "Maximum output buffered for a slow client"
    ),
    Option("no-busy-poll", help: "Don't poll briefly for more work before sleeping"),
  ]

  package static let diagnostics = [
    Option("check-config", help: "Validate the configuration and exit"),
    Option(
      "log-format",
      .choice(["text", "json"]),
      default: "text",
      help: "Format of log messages"
    ),
    Option(
      "audit",
      .choice(["writes"]),
      help: "Record writes (without values) in DIR/audit.jsonl, in addition to admin operations"
    ),
    Option(
      "fault-file",
      .text("FILE"),
      help: "For testing: inject the partitions and disk delays listed in FILE"
    ),
  ]

  package static let notInConfigFile = [
    Option(
      "config",
      .text("FILE"),
      help: """
        Read options from FILE, one per line, such as 'id = 1' or 'bootstrap'; # starts a \
        comment. Paths of TLS files are relative to FILE
        """
    ),
    Option(
      "force-new-cluster",
      help: """
        After permanent loss of quorum, turn this member into a single-node cluster, and exit
        """
    ),
    Option(
      "salvage",
      help: """
        With --restore or --force-new-cluster, keep the readable parts of damaged data and report \
        what was lost
        """
    ),
    Option("yes", help: "Don't ask for confirmation of --force-new-cluster"),
    Option.version,
    Option.help,
  ]

  private static let limits = NodeLimits()
  private static let timeout = Option.Kind.duration(.milliseconds(1) ... .seconds(3600))

  private static func mebibytes(upTo limit: Int) -> Option.Kind { .size((1 << 20)...(limit << 20)) }
  private static func format(bytes: Int) -> String { Units.bytes.format(Int128(bytes)) }
  private static func format(_ time: Duration) -> String { Units.time.format(time.attoseconds) }
}
