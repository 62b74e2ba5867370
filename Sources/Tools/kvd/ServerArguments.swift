import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
import RoostNode
import Synchronization

/// The command line of `kvd`.
enum ServerArguments {
  static let usage = """
    usage: kvd --id N --cluster HEX --peers 1=HOST:PORT,2=HOST:PORT,... --data DIRECTORY [OPTIONS]
           kvd --id N --cluster HEX --join --listen HOST:PORT --data DIRECTORY [OPTIONS]
           kvd --config FILE [OPTIONS]
           kvd --recover --cluster NEW --data DIRECTORY [--yes]

      --config FILE      read options from FILE: one a line, 'peers = 1=HOST:PORT,...' or 'found'; # begins a
                         comment. What stands on the command line counts more
      --check-config     say whether the options make sense, and end
      --id N             this member's number, from 1
      --cluster HEX      the cluster's number, the same for all members and no other cluster
      --peers LIST       every founding member with its address, this one included; the same for all
      --data DIRECTORY   where the log and the votes are; made if it is missing

      --found            an empty data directory is this cluster's first start; without it one is refused
      --restore FILE     with --found: the new cluster begins with the backup in FILE, the same on every founding member;
                         or with an archive, if FILE is a data directory
      --until MOMENT     with --restore and an archive: up to that moment, as 2026-12-17T13:59:00Z; default: all of it
      --keep-log TIME    keep the log that long (7d, 12h) in DIRECTORY/archive, to restore any moment of it
      --recover          the majority is lost for ever: make a cluster of one, with a new number, out of the member whose directory
                         this is, and end. Asks before it changes anything, unless --yes is said
      --join             a new member of a running cluster: waits until the cluster is told to add it, and
                         learns from it who the others are. No current member may have its ID
      --moved            the data directory was copied here after this member was stopped, and the member has not
                         run since; for the first start after that alone. Without it a copy is refused
      --listen ADDRESS   where to listen; default: the own address among the peers. 0.0.0.0:PORT: at all addresses
      --allow-remote     listen where other machines can reach it, though not every client has to show a certificate
      --tls-certificate FILE, --tls-key FILE, --tls-authority FILE
                         encrypt all connections: this node's certificate, its key, and the certificates of those who
                         sign the others'; all PEM, and looked at again every 10 s and at SIGHUP
      --tls-member-authority FILE
                         those who sign members' certificates, if they sign no clients'
      --tls-clients require
                         clients must show a certificate too; members always must
      --tls require|accept
                         accept: take connections without TLS too, while a running cluster changes over
      --http-host NAMES  comma-separated host names that HTTP/1.1 clients may use; numeric
                         addresses and localhost are always allowed
      --heartbeat MS     how often a leader says that it is there; default 50
      --election MS      how long a follower waits for a leader, at least; default 300
      --snapshot-mb N    least megabytes of log between two snapshots; default 256
      --memory-mb N      megabytes for keys and values; above it values go to
                         files. Default: about half of what it may use
      --segment-mb N     length of the log's files, 16 to 4096; default 64
      --no-io-uring      write the log on a thread even where io_uring is there
      --no-spin          sleep at once where a busy node else looks for 100 us whether more has come
      --connections N    connections at once, and no more than `ulimit -n` permits; default 20000
      --watches N        watches at once; default 100000
      --hello-ms MS      how long a connection may take to say hello; default 5000
      --frame-ms MS      how long a frame may take from its first byte to its last; default 30000
      --outbox-kb N      kilobytes that may wait for a slow reader; default 4096
      --audit writes     note each write in DIRECTORY/audit.jsonl, without its value; without this, what operators do
      --fault-file FILE  for tests: members that can't be reached, and a slow disk, as FILE says at the moment

      --log text|json    form of the log lines; default text
      --version          print the version of this program

    Log lines go to standard error. SIGTERM and SIGINT stop the node cleanly.
    Exit codes: 0 stopped, 64 wrong usage, 65 data directory damaged or not this node's, 69 address taken,
    71 the system refused a thread or descriptor, 74 disk failed, 78 the configuration makes no sense.
    """

  /// What the words configure; nil if only help or a check was wanted, and given.
  static func parse(_ words: [String]) throws(NodeError) -> NodeConfiguration? {
    if let answer = answer(to: words) {
      print(answer)
      return nil
    }
    var values = try collect(words)
    if let path = values.removeValue(forKey: "config") {
      let file = try collect(ConfigurationFile.words(of: path))
      guard file["config"] == nil else { throw .usage("\(path): a file can't name another one") }
      values.merge(file) { given, _ in given }
    }
    let isCheck = values.removeValue(forKey: "check-config") != nil
    var configuration = NodeConfiguration(
      id: try number(&values, "id"),
      cluster: try clusterNumber(&values),
      peers: try peers(&values),
      dataDirectory: try required(&values, "data")
    )
    configuration.listen = values.removeValue(forKey: "listen")
    let hosts =
      values.removeValue(forKey: "http-host")?.split(separator: ",").map(String.init) ?? []
    configuration.frontends = [.http(hosts: hosts, routes: [.etcdGateway]), .etcd, .redis]
    configuration.tls = try readTLS(&values)
    configuration.allowsRemote = values.removeValue(forKey: "allow-remote") != nil
    if values["heartbeat"] != nil {
      configuration.timing.heartbeat = .milliseconds(try milliseconds(&values, "heartbeat"))
    }
    if values["election"] != nil {
      configuration.timing.election = .milliseconds(try milliseconds(&values, "election"))
    }
    configuration.mayUseRing = values.removeValue(forKey: "no-io-uring") == nil
    configuration.mayJoin = values.removeValue(forKey: "join") != nil
    configuration.mayFound = values.removeValue(forKey: "found") != nil
    configuration.wasMoved = values.removeValue(forKey: "moved") != nil
    configuration.backup = values.removeValue(forKey: "restore")
    configuration.restoresUntil = values.removeValue(forKey: "until")
    if let text = values.removeValue(forKey: "keep-log") {
      configuration.keepsLogFor = try duration(text, "keep-log")
    }
    try readLimits(&values, into: &configuration.limits)
    configuration.auditsWrites = try auditsWrites(&values)
    configuration.faultFile = values.removeValue(forKey: "fault-file")
    if let form = values.removeValue(forKey: "log") {
      guard form == "text" || form == "json" else { throw .usage("--log takes text or json") }
      ServerLog.isJSON.store(form == "json", ordering: .relaxed)
    }
    guard values.isEmpty else {
      let names = values.keys.sorted().map { "--\($0)" }.joined(separator: " and ")
      throw .usage("\(names): only on a command line with --recover")
    }
    configuration.log = { ServerLog.write($0, $1) }
    guard isCheck else { return configuration }
    try configuration.check()
    print("the configuration makes sense")
    return nil
  }

  /// What somebody wants to read who starts no node.
  private static func answer(to words: [String]) -> String? {
    if words.contains("--help") || words.contains("-h") { return usage }
    return words.contains("--version") ? "kvd \(ClusterNode.version)" : nil
  }

  private static func auditsWrites(_ values: inout [String: String]) throws(NodeError) -> Bool {
    guard let audited = values.removeValue(forKey: "audit") else { return false }
    guard audited == "writes" else { throw .usage("--audit takes writes, not '\(audited)'") }
    return true
  }

  /// What the words say of a rescue.
  ///
  /// What else a server's command line has may stay on it.
  static func parseRescue(
    _ words: [String]
  ) throws(NodeError) -> (path: String, cluster: UInt64, isAgreed: Bool) {
    var values = try collect(words)
    guard values["restore"] == nil else {
      throw .usage("--recover takes what a member has, --restore a backup; say one of them")
    }
    let cluster = try clusterNumber(&values)
    return (try required(&values, "data"), cluster, values["yes"] != nil)
  }

  private static func readTLS(_ values: inout [String: String]) throws(NodeError) -> NodeTLS? {
    guard values.keys.contains(where: { $0.hasPrefix("tls") }) else { return nil }
    var tls = NodeTLS(
      certificate: try required(&values, "tls-certificate"),
      key: try required(&values, "tls-key"),
      authority: try required(&values, "tls-authority")
    )
    tls.memberAuthority = values.removeValue(forKey: "tls-member-authority")
    if let word = values.removeValue(forKey: "tls-clients") {
      guard word == "require" else {
        throw .usage(
          "--tls-clients takes require, not '\(word)'; without it clients may do without"
        )
      }
      tls.clientsNeedCertificate = true
    }
    if let word = values.removeValue(forKey: "tls") {
      guard word == "require" || word == "accept" else {
        throw .usage("--tls takes require or accept, not '\(word)'")
      }
      tls.acceptsPlain = word == "accept"
    }
    return tls
  }

  private static func readLimits(
    _ values: inout [String: String],
    into limits: inout NodeLimits
  ) throws(NodeError) {
    func size(_ name: String, upTo limit: UInt64) throws(NodeError) -> Int? {
      guard values[name] != nil else { return nil }
      let number = try number(&values, name)
      guard number <= limit else { throw .usage("--\(name) takes at most \(limit)") }
      return Int(number)
    }
    if values.removeValue(forKey: "no-spin") != nil { limits.spin = .zero }
    if let megabytes = try size("snapshot-mb", upTo: 65_536) {
      limits.snapshotBytes = megabytes << 20
    }
    if let megabytes = try size("memory-mb", upTo: 1 << 24) {
      limits.memoryBytes = megabytes << 20
    }
    if let megabytes = try size("segment-mb", upTo: 4096) {
      limits.segmentBytes = megabytes << 20
    }
    limits.connections = try size("connections", upTo: 1_000_000) ?? limits.connections
    limits.watches = try size("watches", upTo: 10_000_000) ?? limits.watches
    if let count = try size("outbox-kb", upTo: 1 << 20) { limits.outboxBytes = count << 10 }
    if let count = try size("hello-ms", upTo: 3_600_000) {
      limits.helloDeadline = .milliseconds(count)
    }
    if let count = try size("frame-ms", upTo: 3_600_000) {
      limits.frameDeadline = .milliseconds(count)
    }
  }

  private static let flags: Set<String> = [
    "allow-remote", "check-config", "found", "join", "moved", "no-io-uring", "no-spin", "recover",
    "yes",
  ]
  private static let options: Set<String> = [
    "id", "cluster", "config", "peers", "data", "restore", "until", "keep-log", "listen",
    "http-host", "heartbeat", "election", "snapshot-mb", "memory-mb", "segment-mb", "connections",
    "watches",
    "hello-ms", "frame-ms", "outbox-kb", "log", "fault-file", "tls", "tls-authority",
    "tls-certificate", "tls-clients", "tls-key", "tls-member-authority",
    "audit",
  ]

  private static func collect(_ words: [String]) throws(NodeError) -> [String: String] {
    var values: [String: String] = [:]
    var rest = words[...]
    while let word = rest.popFirst() {
      guard word.hasPrefix("--") else { throw .usage("'\(word)' is not an option") }
      let halves = word.dropFirst(2).split(
        separator: "=",
        maxSplits: 1,
        omittingEmptySubsequences: false
      )
      let name = String(halves.first ?? "")
      guard flags.contains(name) || options.contains(name) else {
        throw .usage("there is no option --\(name)")
      }
      guard values[name] == nil else { throw .usage("--\(name) is given twice") }
      if flags.contains(name) {
        guard halves.count == 1 else {
          throw .usage("--\(name) takes no value: leave it away if it is not wanted")
        }
        values[name] = ""
      } else if halves.count == 2 {
        values[name] = String(halves[1])
      } else {
        guard let value = rest.popFirst() else { throw .usage("--\(name) needs a value") }
        values[name] = value
      }
    }
    return values
  }

  private static func peers(
    _ values: inout [String: String]
  ) throws(NodeError) -> [UInt64: String] {
    if values["join"] != nil, values["peers"] == nil { return [:] }
    return try NodeConfiguration.parsePeers(try required(&values, "peers"))
  }

  private static func required(
    _ values: inout [String: String],
    _ name: String
  ) throws(NodeError) -> String {
    guard let value = values.removeValue(forKey: name), !value.isEmpty else {
      throw .usage("--\(name) is missing")
    }
    return value
  }

  private static func number(
    _ values: inout [String: String],
    _ name: String
  ) throws(NodeError) -> UInt64 {
    let text = try required(&values, name)
    guard let number = UInt64(text), number > 0 else {
      throw .usage("--\(name) takes a number from 1, not '\(text)'")
    }
    return number
  }

  /// A time in days, hours or minutes, such as 7d.
  private static func duration(_ text: String, _ name: String) throws(NodeError) -> Duration {
    let units: [Character: Int64] = ["d": 86_400, "h": 3600, "m": 60]
    guard let unit = text.last.flatMap({ units[$0] }), let count = Int64(text.dropLast()),
      (1...10_000).contains(count)
    else { throw .usage("--\(name) takes days, hours or minutes, as 7d or 12h, not '\(text)'") }
    return .seconds(count * unit)
  }

  private static func milliseconds(
    _ values: inout [String: String],
    _ name: String
  ) throws(NodeError) -> Int {
    let number = try number(&values, name)
    guard number <= 3_600_000 else { throw .usage("--\(name) takes at most 3600000 ms") }
    return Int(number)
  }

  private static func clusterNumber(_ values: inout [String: String]) throws(NodeError) -> UInt64 {
    let text = try required(&values, "cluster")
    guard let number = UInt64(text, radix: 16), number > 0 else {
      throw .usage("--cluster takes up to 16 hexadecimal digits, not '\(text)'")
    }
    return number
  }

  static func exitCode(for error: NodeError) -> Int32 {
    switch error {
    case .usage: NodeExitCode.usage
    case .configuration: NodeExitCode.configuration
    case .listen: NodeExitCode.unavailable
    case .storage: NodeExitCode.data
    case .disk: NodeExitCode.inputOutput
    case .outdated: NodeExitCode.configuration
    case .system: NodeExitCode.system
    }
  }
}
