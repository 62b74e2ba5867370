import RoostBase
public import RoostClient
import RoostOptions
import RoostPlatform
import RoostRaft
import RoostStore
public import RoostValues
package import RoostWire

/// The configuration of a ``ClusterNode``.
///
/// An embedded node reports the same errors and log messages as `kvd`, so they may name an option
/// of that program. Set the corresponding property instead:
///
/// | Option | Property |
/// | --- | --- |
/// | `--allow-moved-data` | ``allowsMovedData`` |
/// | `--allow-remote` | ``allowsRemote`` |
/// | `--auto-replace` | ``replacesMembersAutomatically`` |
/// | `--bootstrap`, `--join`, `--restore` | ``startMode`` |
/// | `--bump-revision` | `RestoreOptions.revisionBump` |
/// | `--listen` | ``listen`` |
/// | `--salvage` | `RestoreOptions.salvages` |
/// | `--tls accept`, `--tls require` | `NodeTLS.acceptsPlaintext` |
/// | `--tls-ca`, `--tls-certificate`, `--tls-key` | ``tls`` |
/// | `--tls-clients require` | `NodeTLS.requiresClientCertificate` |
public struct NodeConfiguration: Sendable {
  /// This member's ID, which must be nonzero and unique within the cluster.
  public var id: MemberID
  /// The cluster's ID, which must be nonzero and the same on every member.
  ///
  /// It keeps a node from using another cluster's directory, and needn't change in a restore.
  public var cluster: RoostClusterID
  /// The addresses of the initial members, including this one, keyed by member ID.
  ///
  /// This must be the same on every initial member.
  public var peers: [MemberID: String]
  /// The address to listen on, or `nil` to use this member's address in ``peers``.
  public var listen: String?
  /// The directory that stores the node's log, snapshots, and votes.
  ///
  /// The directory is created if it doesn't exist. Each node needs its own.
  public var dataDirectory: String
  /// The way to start if the data directory is empty, which is to wait by default.
  public var startMode = StartMode.join
  /// Whether to accept a data directory that was copied from another location.
  ///
  /// By default, a copy is rejected because it lacks any writes the node acknowledged and votes it
  /// cast after the copy was made. Set this only for the first start at the new location, and only
  /// if the node was stopped before the copy and hasn't run since.
  public var allowsMovedData = false
  /// The TLS settings for encrypting connections and authenticating members, or `nil` to use
  /// plaintext.
  public var tls: NodeTLS?
  /// Whether the node may serve anonymous clients on a non-loopback address.
  ///
  /// By default, such an address requires ``tls``, and clients need a certificate while
  /// authentication is off. Enable this only on a trusted network.
  public var allowsRemote = false
  /// The protocols served in addition to the native one.
  ///
  /// The default is none. Add `.http()` from `RoostHTTP` to serve metrics and health checks. If a
  /// protocol appears more than once, the last entry is used.
  public var frontends: [Frontend] = []
  /// Whether the audit log, `audit.jsonl` in the data directory, records key changes and lock
  /// requests in addition to admin operations.
  public var auditsWrites = false
  /// Whether this node, while it leads, replaces members that restart with an empty data directory.
  ///
  /// A member is replaced after its new node has waited for five seconds while a quorum was
  /// healthy. This requires TLS, unless all members are on loopback.
  public var replacesMembersAutomatically = false
  /// The name of the admin socket, a Unix socket in the data directory.
  ///
  /// Clients that connect through this socket bypass access control.
  package static let adminSocketName = "admin.socket"
  /// The heartbeat and election timing, which must be the same on every member.
  public var timing = NodeTiming()
  /// The node's resource limits and timeouts.
  public var limits = NodeLimits()
  /// Whether to write the log through io_uring if the kernel and file system support it.
  ///
  /// Otherwise, a dedicated thread writes and syncs the log.
  public var usesIOUring = true
  /// The time to wait at startup for a previous process to unlock the data directory.
  ///
  /// A killed process can take a while to exit. The same timeout applies to waiting for that
  /// process's in-flight writes to finish.
  public var directoryLockTimeout: Duration = .seconds(60)
  /// The handler for log messages, or `nil` to discard them.
  public var log: (@Sendable (RoostLogLevel, String) -> Void)?
  /// The handler for each client request that the node answers, or `nil` to skip tracing.
  ///
  /// It runs on the node's event loop thread and must not block.
  public var trace: (@Sendable (NodeRequestTrace) -> Void)?
  /// The application-defined state machine to run alongside keys and locks, if any.
  ///
  /// Every member must run the same state machine. An existing cluster enables it once all members
  /// have been configured with it.
  public var stateMachine: (any StateMachine.Type)?
  /// An instance of ``stateMachine`` in its initial state, which is created during startup.
  var machine: (any ReplicatedMachine)?

  /// The log features that this node supports, other than the state machine's version.
  ///
  /// Tests override this to simulate mixed-version clusters.
  package var features = Features.current
  /// The path of a file that lists faults to inject for testing, or `nil` to disable fault
  /// injection.
  package var faultFile: String?
  /// The ASCII name from which ``cluster`` was derived, which the node reports in its status.
  package var clusterName = ""
  /// Whether this is `kvd`, which owns all of the process's memory.
  package var isStandalone = false

  /// Creates a configuration with default values for all optional settings.
  ///
  /// - Parameters:
  ///   - id: This member's ID.
  ///   - cluster: The cluster's ID.
  ///   - peers: The addresses of the initial members, keyed by member ID.
  ///   - dataDirectory: The directory in which the node stores its data.
  public init(
    id: MemberID,
    cluster: RoostClusterID,
    peers: [MemberID: String],
    dataDirectory: String
  ) {
    self.id = id
    self.cluster = cluster
    self.peers = peers
    self.dataDirectory = dataDirectory
  }

  /// Loads a config file, such as the `roost.conf` that `kvctl setup` writes for each host.
  ///
  ///     var configuration = try NodeConfiguration(contentsOfFile: "/etc/roost/roost.conf")
  ///     configuration.frontends = [.http()]
  ///
  /// The file has the options of `kvd`, except for `protocols`, `http-host`, `log-format`, `dev`,
  /// and `check-config`. Set ``frontends`` and ``log`` instead. Environment variables are ignored.
  /// If the file has no `id`, the host finds itself among the peers, which may block on DNS.
  ///
  /// - Parameters:
  ///   - path: The file's path. The paths of TLS files are relative to it.
  ///   - dataDirectory: The directory to use instead of the file's `data-dir`.
  /// - Throws: ``NodeError`` with the file, line, and option of an invalid or unsupported setting.
  public init(contentsOfFile path: String, dataDirectory: String? = nil) throws(NodeError) {
    var file = try OptionReader.readFile(path)
    if let dataDirectory { file.override("data-dir", with: dataDirectory) }
    self = try OptionReader.read(&file)
    try OptionReader.mapUsageError { () throws(UsageError) in
      try file.finish(for: "an embedded node")
    }
    do { try check() } catch { throw error.located(in: file) }
  }

  /// Parses a list of peers.
  ///
  /// - Parameter text: A comma-separated list such as `1=127.0.0.1:7401,2=127.0.0.1:7402`.
  /// - Returns: The addresses keyed by member ID, suitable for ``peers``.
  /// - Throws: ``NodeError`` if an entry is malformed or an ID appears twice.
  package static func parsePeers(_ text: String) throws(NodeError) -> [MemberID: String] {
    var peers: [MemberID: String] = [:]
    for entry in text.split(separator: ",") {
      let parts = entry.split(separator: "=", maxSplits: 1)
      guard parts.count == 2, let id = MemberID(String(parts[0])), id > 0 else {
        throw .configuration("invalid peer '\(entry)': expected ID=HOST:PORT")
      }
      guard peers.updateValue(String(parts[1]), forKey: id) == nil else {
        throw .configuration("duplicate member ID \(id) in the peer list")
      }
    }
    return peers
  }
}

/// The Raft timing parameters of a cluster.
public struct NodeTiming: Sendable, Equatable {
  /// The interval between leader heartbeats.
  public var heartbeat: Duration = .milliseconds(50)
  /// The minimum time without leader contact before a follower starts an election.
  ///
  /// Each timer adds up to a quarter at random. If this is `nil`, the timeout is ten times the
  /// round trip between the voters, but at least 300 milliseconds and at most 2 seconds.
  public var election: Duration?

  var minElection: Duration { election ?? .milliseconds(300) }

  /// Creates the default timing, which adapts to the network.
  public init() {}
}

/// The resource limits and timeouts of a node.
///
/// Work that exceeds a limit is rejected instead of being queued indefinitely.
public struct NodeLimits: Sendable, Equatable {
  /// The maximum number of client and peer connections combined.
  public var maxConnections = 20_000
  /// The time limit for an accepted connection to complete its handshake.
  package var handshakeTimeout: Duration = .seconds(5)
  /// The time limit for receiving a complete frame after its first byte arrives.
  package var frameTimeout: Duration = .seconds(30)
  /// The send buffer limit for each connection, in bytes.
  ///
  /// The node stops reading from a connection that exceeds this limit, or that has this many bytes
  /// of requests in flight. It closes the connection only if the client makes no progress.
  package var maxSendBufferBytes = 4 << 20

  /// The interval between progress notifications for idle watches that request them.
  package var progressInterval: Duration = .seconds(5)

  /// The maximum size of log segments in bytes: a multiple of 1 MiB from 16 MiB to 4 GiB.
  ///
  /// Segments start at 5 MiB and double up to this size, or to 1/32 of the disk if that is less.
  /// Existing segments keep their size.
  public var segmentBytes = 64 << 20
  /// The minimum number of log bytes applied between snapshots.
  ///
  /// The effective threshold is higher when the state is large.
  public var snapshotBytes = 256 << 20
  /// The rate at which the node reads its files in the background to find corruption.
  ///
  /// If this is 0, the node checks only that its files exist and have the right size.
  public var scrubBytesPerSecond = 8 << 20
  /// The minimum time between the starts of two such reads of the files, the first at startup.
  public var scrubInterval: Duration = .seconds(3600)

  /// An upper limit on the storage quota that this node supports, in bytes.
  ///
  /// All keys and values are in memory. By default, a node supports about 3/8 of the memory that
  /// is available to the process. Lower that if the rest of the process needs much memory. The
  /// voter that supports the least sets the quota for the whole cluster.
  public var maxStorageQuotaBytes: Int?

  /// The time a busy node polls for more work before sleeping, or zero to disable busy polling.
  ///
  /// When work arrives quickly, polling saves about 20 microseconds of wakeup latency at each step
  /// of a write.
  public var busyPollDuration: Duration = .microseconds(100)

  /// Creates the default limits.
  public init() {}
}

extension NodeConfiguration {
  /// Validates the configuration and returns the listen address and the members sorted by ID.
  func validated() throws(NodeError) -> ValidatedConfiguration {
    guard id > 0 else { throw .configuration("member ID must not be 0") }
    guard cluster > 0 else { throw .configuration("cluster ID must not be 0") }
    guard !dataDirectory.isEmpty else { throw .configuration("data directory path is empty") }
    try checkStateMachine()
    guard peers[id] != nil || startMode == .join else {
      throw .configuration(
        "member ID \(id) is not among the peers \(peers.keys.sorted())"
      )
    }
    guard timing.heartbeat > .zero, timing.heartbeat * 3 <= timing.minElection else {
      throw .configuration(
        """
        election timeout (\(timing.minElection)) must be at least three times the heartbeat \
        interval (\(timing.heartbeat)), and both must be positive
        """
      ).caused(by: "election-timeout", "heartbeat-interval")
    }
    guard (0...16 << 30).contains(limits.scrubBytesPerSecond) else {
      throw .configuration(
        "invalid scrub rate \(limits.scrubBytesPerSecond): expected 0 to 16GiB per second"
      )
    }
    guard limits.scrubInterval > .zero else {
      throw .configuration("invalid scrub interval \(limits.scrubInterval): must be positive")
    }
    guard limits.segmentBytes % (1 << 20) == 0, (16 << 20...4 << 30).contains(limits.segmentBytes)
    else {
      throw .configuration(
        "invalid segment size \(limits.segmentBytes): expected a multiple of 1MiB, 16MiB to 4GiB"
      )
    }
    let members: [(id: UInt64, address: String)]
    do { members = try self.members() } catch { throw error.caused(by: "peers") }
    do {
      return ValidatedConfiguration(listen: try listenAddress(), members: members)
    } catch {
      throw listen == nil ? error.caused(by: "join", "peers") : error.caused(by: "listen")
    }
  }

  private func listenAddress() throws(NodeError) -> SocketAddress {
    guard let listenAddress = listen ?? peers[id] else {
      throw .configuration("--join requires --listen")
    }
    guard let address = SocketAddress(listenAddress) else {
      guard HostName(listenAddress) != nil else { throw .invalidAddress(listenAddress) }
      throw .configuration(
        """
        cannot listen on host name \(listenAddress); set --listen to a local IP address or \
        0.0.0.0:PORT
        """
      )
    }
    if !address.isLoopback, !allowsRemote { try checkRemoteAccess(at: listenAddress) }
    return address
  }

  private func members() throws(NodeError) -> [(id: UInt64, address: String)] {
    guard peers.count <= Membership.memberLimit else {
      throw .configuration("too many peers (limit \(Membership.memberLimit))")
    }
    var members: [(id: UInt64, address: String)] = []
    var seen: Set<String> = []
    for (id, text) in peers.sorted(by: { $0.key < $1.key }) {
      guard Self.host(of: text) != nil else { throw .invalidAddress(text) }
      let address = SocketAddress(text)?.description ?? text
      // Host names are case-insensitive, but socket paths aren't.
      guard seen.insert(SocketAddress(text) == nil ? address.lowercased() : address).inserted else {
        throw .configuration("duplicate address \(text) in the peer list")
      }
      guard tls == nil || SocketAddress(text)?.isUnixSocket != true else {
        throw .configuration(
          "cannot use TLS with Unix socket address \(text); give each peer a network address"
        )
      }
      members.append((id.rawValue, address))
    }
    return members
  }

  private func checkStateMachine() throws(NodeError) {
    guard let stateMachine else { return }
    guard (1...65535).contains(stateMachine.version) else {
      throw .configuration(
        "invalid version \(stateMachine.version) of \(stateMachine): expected 1 to 65535"
      )
    }
    guard stateMachine.name.utf8.count <= MachineIdentity.maxNameByteCount else {
      throw .configuration(
        "the name of \(stateMachine) exceeds \(MachineIdentity.maxNameByteCount) bytes"
      )
    }
  }

  /// Rejects a non-loopback address unless every connection must use TLS.
  private func checkRemoteAccess(at address: String) throws(NodeError) {
    guard tls?.acceptsPlaintext ?? true else { return }
    let (state, fix) =
      tls == nil ? ("disabled", "configure TLS") : ("optional", "use --tls require")
    throw .configuration(
      """
      \(address) can be reached from other machines, but TLS is \(state); \(fix), \
      or pass --allow-remote if the network is trusted
      """
    )
  }

  /// Returns the host of `address` as it appears in certificates, or `nil` if the address is
  /// invalid.
  static func host(of address: String) -> String? {
    SocketAddress(address)?.host ?? HostName(address)?.host
  }

  /// Validates the configuration without accessing the data directory or the network.
  ///
  /// - Throws: ``NodeError`` if a setting or TLS file is invalid.
  package func check() throws(NodeError) {
    let members = try validated().members
    do { _ = try loadCertificates() } catch {
      throw error.caused(by: "tls-ca", "tls-peer-ca", "tls-certificate", "tls-key")
    }
    // A starting node makes this check against the addresses in its membership instead.
    guard replacesMembersAutomatically, tls == nil,
      let remote = members.first(where: { SocketAddress($0.address)?.isLoopback != true })
    else { return }
    throw .configuration(
      """
      --auto-replace is enabled and member address \(remote.address) isn't on loopback, so members \
      must use TLS; pass --tls-certificate, --tls-key, and --tls-ca
      """
    ).caused(by: "auto-replace")
  }

  /// Loads the certificates specified by ``tls``, or returns `nil` if TLS is disabled.
  func loadCertificates() throws(NodeError) -> NodeCertificates? {
    guard let tls else { return nil }
    return try NodeCertificates(tls, for: peers[id].flatMap { Self.host(of: $0) }, log: log)
  }
}

/// The parsed addresses of a valid ``NodeConfiguration``.
struct ValidatedConfiguration {
  let listen: SocketAddress
  let members: [(id: UInt64, address: String)]
}

extension NodeError {
  static func invalidAddress(_ text: String) -> NodeError {
    .configuration(
      "invalid address '\(text)': expected 127.0.0.1:7401, [::1]:7401, HOST:PORT, or unix:/path"
    )
  }
}
