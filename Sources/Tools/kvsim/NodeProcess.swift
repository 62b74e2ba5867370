import RoostBase
import RoostCLI
import RoostFuzzer
import RoostLibc
import RoostPlatform

/// A `kvd` that requires TLS, running in a temporary directory for the fuzzer.
///
/// The measurements come from `/proc`, so they work only on Linux.
final class NodeProcess: FuzzTarget {
  private final class Channel: FuzzChannel {
    private let channel: SocketChannel
    private let node: NodeProcess

    init(_ channel: SocketChannel, to node: NodeProcess) {
      self.channel = channel
      self.node = node
    }

    func send(_ bytes: [UInt8]) -> Int? {
      // No protocol's server speaks first, so this can only read the handshake.
      if channel.needsHandshake, receive(upTo: .max) == nil { return nil }
      return try? channel.send(bytes, from: 0)
    }

    func receive(upTo byteLimit: Int) -> [UInt8]? {
      switch try? channel.receive(into: &node.buffer, upTo: byteLimit) {
      case .bytes(let count): Array(node.buffer[..<count])
      case .wouldBlock: []
      case .endOfStream, nil: nil
      }
    }
  }

  /// Runs a node in a directory, with a memory limit in KiB and the certificate in another one.
  ///
  /// The first node creates that certificate, which is also the CA's.
  private static let script = """
    home=$1 && tls=$2 && ulimit -m "$3" && host=$4 && shift 4 && exec 2>"$home/log" &&
      { [ "$home" != "$tls" ] ||
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node \
          -addext "subjectAltName=IP:$host" -addext extendedKeyUsage=serverAuth,clientAuth \
          -keyout "$tls/node.key" -out "$tls/node.pem"; } &&
      echo check >"$home/faults" &&
      exec "$@" --data-dir "$home/data" --fault-file "$home/faults" --tls-ca "$tls/node.pem" \
        --tls-certificate "$tls/node.pem" --tls-key "$tls/node.key"
    """
  /// Writes `chain.pem` in a directory: a user's certificate, and then the Base64 arguments.
  private static let chainScript = """
    cd "$1" && user=$2 && shift 2 && exec >chain.pem && { [ -e "$user.pem" ] ||
      openssl req -x509 -key node.key -CA node.pem -CAkey node.key -subj "/CN=$user" \
        -addext extendedKeyUsage=clientAuth -out "$user.pem"; } && cat "$user.pem" &&
      for text; do
        printf '%s\\n' '-----BEGIN CERTIFICATE-----' "$text" '-----END CERTIFICATE-----'
      done | fold -w 64
    """

  private let tlsDirectory: String
  private let directory: String
  private let address: String
  let process: ChildProcess
  private let start = ContinuousClock.now
  private var tls: TLSContext?
  /// The path of the event loop thread's scheduler statistics.
  private var statisticsPath = ""
  private var buffer = [UInt8](repeating: 0, count: 1 << 18)

  /// Starts three nodes that each size themselves for `byteCount` bytes of memory.
  static func startCluster(
    executable: String,
    options: [String],
    byteCount: UInt64
  ) throws -> [NodeProcess] {
    // On an address of their own, the ports stay free while other clusters start.
    let host = "127" + (0..<3).map { _ in ".\(1 + SystemRandom.next() % 254)" }.joined()
    guard let anyPort = SocketAddress("\(host):0") else { preconditionFailure("invalid address") }
    var ports: Set<UInt16> = []
    while ports.count < 3 { ports.insert(try Socket.listening(at: anyPort).localPort()) }
    let peers = zip(1..., ports).map { "\($0)=\(host):\($1)" }.joined(separator: ",")
    return try ports.reduce(into: []) { nodes, port in
      let command = [
        executable, "--id=\(nodes.count + 1)", "--peers=\(peers)", "--cluster=7a", "--bootstrap",
        "--no-busy-poll", "--segment-size=16MiB",
        "--election-timeout=\(FuzzLimits.electionSeconds)s",
      ]
      nodes.append(try Self(command + options, at: (host, port), byteCount, peer: nodes.first))
    }
  }

  /// Starts a node that shares the certificate of `peer`, and waits for its event loop.
  private init(
    _ command: [String],
    at address: (host: String, port: UInt16),
    _ byteCount: UInt64,
    peer: NodeProcess?
  ) throws {
    self.address = "\(address.host):\(address.port)"
    directory = try Directory.makeTemporary(named: "kvsim-fuzz")
    tlsDirectory = peer?.tlsDirectory ?? directory
    let shell = ["/bin/sh", "-c", Self.script, "sh", directory, tlsDirectory, "\(byteCount >> 10)"]
    process = try ChildProcess(shell + [address.host] + command, inOwnGroup: false)
    while statisticsPath.isEmpty {
      guard isRunning, uptime < .seconds(60) else {
        throw UsageError("\(command[0]) failed to start: \(logLines.joined(separator: "\n"))")
      }
      usleep(5000)
      let tasks = "/proc/\(process.id)/task"
      let loop = (try? Directory(at: tasks).names())?
        .first { Self.text(of: "\(tasks)/\($0)/comm") == "roost-node\n" }
      if let loop, connect(over: .adminSocket) != nil {
        statisticsPath = "\(tasks)/\(loop)/schedstat"
      }
    }
    guard WholeFile.exists(statisticsPath) else {
      throw UsageError("can't measure CPU time without \(statisticsPath)")
    }
    let files = try TLSFiles(TLSFiles.Paths(authority: tlsDirectory + "/node.pem"))
    tls = try TLSContext(files, for: .dialing)
  }

  deinit {
    process.kill()
    while process.exitCode == nil { usleep(1000) }
    Self.run(["rm", "-rf", directory])
  }

  var loopNanoseconds: UInt64 { UInt64(Self.text(of: statisticsPath).prefix { $0 != " " }) ?? 0 }

  var peakByteCount: UInt64 {
    let lines = Self.text(of: "/proc/\(process.id)/status").split(separator: "\n")
    return (lines.first { $0.hasPrefix("VmHWM:") }.flatMap { UInt64($0.filter(\.isNumber)) } ?? 0)
      << 10
  }

  var isRunning: Bool { process.exitCode == nil }
  var logLines: [Substring] { Self.text(of: directory + "/log").split(separator: "\n") }
  var uptime: Duration { ContinuousClock.now - start }

  func connect(over transport: FuzzTransport) -> (any FuzzChannel)? {
    let text = transport == .adminSocket ? "unix:\(directory)/data/admin.socket" : self.address
    guard let address = SocketAddress(text),
      let channel = try? SocketChannel.connecting(to: address, tls: context(for: transport))
    else { return nil }
    return Channel(channel, to: self)
  }

  func pause() { usleep(100) }

  private func context(for transport: FuzzTransport) -> TLSContext? {
    guard case .certified(let user, let padding) = transport else {
      return transport == .tls ? tls : nil
    }
    let shell = ["/bin/sh", "-c", Self.chainScript, "sh", tlsDirectory, user]
    Self.run(shell + padding.map { Base64.encode($0) })
    var paths = TLSFiles.Paths(authority: tlsDirectory + "/node.pem")
    paths.identity = (tlsDirectory + "/chain.pem", tlsDirectory + "/node.key")
    do {
      return try TLSContext(TLSFiles(paths), for: .dialing)
    } catch {
      precondition(!padding.isEmpty, "failed to issue a client certificate: \(error)")
      // OpenSSL can send only the certificates that it can parse.
      return context(for: .certified(user: user, padding: Array(padding.dropLast())))
    }
  }

  private static func run(_ command: [String]) {
    let child = try? ChildProcess(command, inOwnGroup: false)
    while let child, child.exitCode == nil { usleep(1000) }
  }

  /// Returns a file's contents, which are empty once the process that it describes has exited.
  private static func text(of path: String) -> String {
    let bytes = (try? WholeFile.read(Array(path.utf8), limit: .max)) ?? nil
    return String(decoding: bytes ?? [], as: UTF8.self)
  }
}
