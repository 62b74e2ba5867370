import RoostBase
import RoostPlatform
import RoostStore
public import RoostValues
package import RoostWire

/// What a node must be told to run.
public struct NodeConfiguration: Sendable {
  /// This member's number, from 1; no two members share one.
  public var id: UInt64
  /// The cluster's number, the same for all members and no other cluster; not 0.
  public var cluster: UInt64
  /// Every founding member with its address, this one included; the same for all of them.
  public var peers: [UInt64: String]
  /// Where to listen; nil: at the own address in ``peers``.
  public var listen: String?
  /// The folder that holds the node's log and votes: made if it is missing, never shared by two nodes.
  public var dataDirectory: String
  /// Whether an empty data directory is the first start of a new cluster.
  ///
  /// Without this it is refused: a member that lost its
  /// directory may have forgotten a vote, and must be replaced instead of starting over under its old number.
  public var allowsBootstrap = false
  /// How long full log files and old snapshots are kept in the folder `archive` of the data directory, so that any moment can be
  /// restored; nil: they are removed when the node needs them no more.
  public var logRetention: Duration?
  /// The file of a backup that the new cluster begins with, or a folder with an archive; nil: with nothing.
  ///
  /// All founding members need the same file, and ``allowsBootstrap``. A node that has begun with it before goes on where it was.
  public var backup: String?
  /// The moment up to which an archive is restored, as `2026-12-17T13:59:00Z`; nil: to its end.
  public var restoresUntil: String?
  /// Whether an empty data directory belongs to a new member of a running cluster.
  ///
  /// The node then listens and waits until the cluster's members are told of it. ``peers`` may be empty; ``listen`` is needed.
  public var allowsJoin = false
  /// Whether the data directory was copied from another place, where the node was stopped before and has not run since.
  ///
  /// Without this a copy is refused: it has forgotten what the node has acknowledged and voted since it was made. For the first start
  /// at the new place alone.
  public var wasMoved = false
  /// The files with which connections are encrypted, and members prove who they are; nil: everything is sent as it is.
  public var tls: NodeTLS?
  /// Permission to listen where other machines can reach it: without ``tls`` the protocol is not encrypted and asks for no
  /// password, so that is for networks that are trusted alone.
  public var allowsRemote = false
  /// The protocols served in addition to the native one.
  ///
  /// The default is none. Add `.http()` from `RoostHTTP` to serve metrics and health checks. If a
  /// protocol appears more than once, the last entry is used.
  public var frontends: [Frontend] = []
  /// Whether the audit trail, `audit.jsonl` in the data directory, tells of each write, and not only of what operators do.
  public var auditsWrites = false
  /// The socket in the data directory whose clients may do everything, whatever users there are.
  package static let adminSocketName = "admin.socket"
  /// The rhythm of the cluster; the same for all members.
  public var timing = NodeTiming()
  /// How much a node takes on at once.
  public var limits = NodeLimits()
  /// Whether the log may be written through io_uring where the kernel and the file system permit it; else a thread
  /// writes and syncs.
  public var usesIOUring = true
  /// How long a start waits for another process to let go of the data directory, and for the writes that it left to the
  /// kernel: one that was killed may need a while to end.
  public var directoryLockTimeout: Duration = .seconds(60)
  /// Where lines for the operator go; nil: nowhere.
  public var log: (@Sendable (LogLevel, String) -> Void)?
  /// The application's own state machine, as new.
  var machine: (any ReplicatedMachine)?

  /// Lets the cluster run a state machine of the application's own, beside its keys and locks.
  ///
  /// All members must run the same. A cluster that had none takes it up once every member has it.
  public mutating func run<Machine: StateMachine>(_ machine: Machine.Type) {
    self.machine = TypedMachine<Machine>()
    features.level = features.level.with(machine: UInt8(Machine.version))
  }

  /// What the node speaks of the log's features: tests run nodes of several releases in one cluster.
  package var features = Features.current
  /// A file with planned faults, for tests; nil: none can be planned.
  package var faultFile: String?

  /// A configuration with defaults for everything that has one.
  public init(id: UInt64, cluster: UInt64, peers: [UInt64: String], dataDirectory: String) {
    self.id = id
    self.cluster = cluster
    self.peers = peers
    self.dataDirectory = dataDirectory
  }

  /// Reads the written form of ``peers``: `1=127.0.0.1:7401,2=127.0.0.1:7402`.
  public static func parsePeers(_ text: String) throws(NodeError) -> [UInt64: String] {
    var peers: [UInt64: String] = [:]
    for piece in text.split(separator: ",") {
      let halves = piece.split(separator: "=", maxSplits: 1)
      guard halves.count == 2, let id = UInt64(halves[0]), id > 0 else {
        throw .configuration("'\(piece)' is not a peer; write 1=127.0.0.1:7401,2=127.0.0.1:7402")
      }
      guard peers.updateValue(String(halves[1]), forKey: id) == nil else {
        throw .configuration("member \(id) is named twice")
      }
    }
    return peers
  }
}

/// The rhythm of a cluster.
public struct NodeTiming: Sendable, Equatable {
  /// How often a leader says that it is there.
  public var heartbeat: Duration = .milliseconds(50)
  /// How long a follower waits for a leader before it stands for election, at least; at most twice that.
  public var election: Duration = .milliseconds(300)

  /// The defaults, for a local network.
  public init() {}
}

/// How much a node takes on at once; what is above a limit is refused, never queued without bound.
public struct NodeLimits: Sendable, Equatable {
  /// Connections of clients and members together.
  public var connections = 20_000
  /// How long an accepted connection may take to say hello.
  public var handshakeTimeout: Duration = .seconds(5)
  /// How long a frame may take from its first byte to its last.
  public var frameTimeout: Duration = .seconds(30)
  /// Bytes that wait for one slow reader: above it the node stops reading from it, at four times that it hangs up.
  public var outboxBytes = 4 << 20

  /// How often a watch that wants notes gets one while nothing happens.
  public var progressInterval: Duration = .seconds(5)
  /// Watches of all clients of this node.
  public var watches = 100_000
  /// Watches on one connection.
  public var maxWatchesPerConnection = 10_000

  /// Length of the log's files, in whole megabytes from 16 to 4096; those that are there keep theirs.
  public var segmentBytes = 64 << 20
  /// Bytes of the log that are applied before the next snapshot is written, at least; a large state waits for more.
  public var snapshotBytes = 256 << 20

  /// Memory for keys, values and their history: above it, values of 128 bytes or more are left to the files of snapshots, and read from there.
  ///
  /// Nil: about half of what the process may use, less where that is little.
  public var memoryBytes: Int?

  /// How long a busy node looks again for work before it sleeps; zero: not at all.
  ///
  /// It spares the time that waking takes, some 20 microseconds for each step of a write, where work comes faster than that.
  public var spin: Duration = .microseconds(100)

  /// The defaults.
  public init() {}
}

/// How much an operator should care.
public enum LogLevel: String, Sendable {
  case info, warning, error
}

/// Why a node does not run.
@nonexhaustive
public enum NodeError: Error, Sendable, Equatable {
  /// The command line of a program that runs a node makes no sense.
  case usage(String)
  /// What it was told cannot be followed; the sentence says what and why.
  case configuration(String)
  /// The address could not be had.
  case listen(String)
  /// The data directory cannot be used, or the disk failed.
  case storage(String)
  /// The disk failed under the log while the node ran.
  case disk(String)
  /// The log holds what this program is too old to know.
  case outdated(String)
  /// The system refused something else.
  case system(String)
}

extension NodeError: CustomStringConvertible {
  /// The sentence for the operator.
  public var description: String {
    switch self {
    case .usage(let text), .configuration(let text), .listen(let text), .storage(let text),
      .disk(let text), .outdated(let text), .system(let text):
      text
    }
  }
}

extension NodeConfiguration {
  /// The addresses by member, in the order of ids, once everything that was told makes sense together.
  func checked() throws(NodeError) -> CheckedConfiguration {
    guard id > 0 else { throw .configuration("a member's id is 1 or more") }
    guard cluster > 0 else { throw .configuration("the cluster's id is not 0") }
    guard !dataDirectory.isEmpty else { throw .configuration("a node needs a data directory") }
    guard !(allowsBootstrap && allowsJoin) else {
      throw .configuration("a node founds a cluster or joins one, not both")
    }
    guard backup == nil || allowsBootstrap else {
      throw .configuration(
        "a backup is restored into a new cluster: say --bootstrap too, on every founding member"
      )
    }
    guard restoresUntil == nil || backup != nil else {
      throw .configuration(
        "--restore-until is a moment of an archive: name the archive with --restore"
      )
    }
    guard peers[id] != nil || allowsJoin else {
      throw .configuration(
        "this node is \(id), which is not among the peers \(peers.keys.sorted())"
      )
    }
    guard timing.heartbeat > .zero, timing.heartbeat * 3 <= timing.election else {
      throw .configuration(
        "the election timeout (\(timing.election)) must be at least three heartbeats (\(timing.heartbeat))"
      )
    }
    guard limits.segmentBytes % (1 << 20) == 0, (16 << 20...4 << 30).contains(limits.segmentBytes)
    else {
      throw .configuration("a log file is 16 to 4096 whole megabytes long")
    }
    let members = try members()
    guard let own = listen ?? peers[id] else {
      throw .configuration("a node that joins must be told where to listen")
    }
    guard let address = SocketAddress(own) else {
      guard HostName(own) != nil else { throw .invalidAddress(own) }
      throw .configuration(
        "\(own) is a name; say which address of this machine to listen at, or 0.0.0.0 for all of them"
      )
    }
    if !address.isLoopback, !allowsRemote { try checkRemoteAccess(at: own) }
    return CheckedConfiguration(listen: address, members: members)
  }

  private func members() throws(NodeError) -> [(id: UInt64, address: String)] {
    var members: [(id: UInt64, address: String)] = []
    for (id, text) in peers.sorted(by: { $0.key < $1.key }) {
      guard Self.isAddress(text) else { throw .invalidAddress(text) }
      let address = SocketAddress(text)?.description ?? text
      guard !members.contains(where: { $0.address == address }) else {
        throw .configuration("two members share the address \(text)")
      }
      guard tls == nil || SocketAddress(text)?.isPath != true else {
        throw .configuration(
          "\(text) is a path, which no certificate can name; members with TLS need network addresses"
        )
      }
      members.append((id, address))
    }
    return members
  }

  /// Refuses an address of the network, unless every client has to show a certificate.
  private func checkRemoteAccess(at address: String) throws(NodeError) {
    let isGuarded = tls.map { $0.clientsNeedCertificate && !$0.acceptsPlain } ?? false
    guard !isGuarded else { return }
    throw .configuration(
      tls == nil
        ? """
        \(address) can be reached from other machines, and the protocol is neither encrypted nor \
        guarded by a password; allow it explicitly if the network is trusted
        """
        : """
        \(address) can be reached from other machines, and clients without a certificate are let in; \
        ask for one (--tls-clients require), or allow it explicitly if the network is trusted
        """
    )
  }

  /// Whether other members can connect to it: a numeric address, or a name that can be looked up.
  static func isAddress(_ text: String) -> Bool { host(of: text) != nil }

  /// The host of an address as certificates name it; nil: other members can't connect there.
  static func host(of address: String) -> String? {
    SocketAddress(address)?.host ?? HostName(address)?.host
  }

  /// Throws what ``ClusterNode`` would refuse, without touching the data directory or the network.
  public func check() throws(NodeError) {
    _ = try checked()
    _ = try certificates()
  }

  /// Reads the files of ``tls``.
  func certificates() throws(NodeError) -> NodeCertificates? {
    guard let tls else { return nil }
    return try NodeCertificates(tls, for: peers[id].flatMap { Self.host(of: $0) }, log: log)
  }
}

/// What ``NodeConfiguration`` comes down to.
struct CheckedConfiguration {
  let listen: SocketAddress
  let members: [(id: UInt64, address: String)]
}

extension NodeError {
  static func invalidAddress(_ text: String) -> NodeError {
    .configuration(
      "'\(text)' is not an address; write 127.0.0.1:7401, [::1]:7401, a name with a port, or unix:/path"
    )
  }
}
