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

  /// Creates a certificate in a directory, and runs the node there with a memory limit in KiB.
  private static let script = """
    home=$1 && ulimit -m "$2" && shift 2 && exec 2>"$home/log" &&
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node \
        -addext subjectAltName=IP:127.0.0.1 -addext extendedKeyUsage=serverAuth,clientAuth \
        -keyout "$home/node.key" -out "$home/node.pem" &&
      exec "$@" --data-dir "$home/data" --tls-ca "$home/node.pem" \
        --tls-certificate "$home/node.pem" --tls-key "$home/node.key"
    """

  private let directory: String
  private let port: UInt16
  let process: ChildProcess
  private let start = ContinuousClock.now
  private var tls: TLSContext?
  /// The path of the event loop thread's scheduler statistics.
  private var statisticsPath = ""
  private var buffer = [UInt8](repeating: 0, count: 1 << 18)

  /// Starts a node that sizes itself for `byteCount` bytes of memory, and waits for its event loop.
  init(executable: String, options: [String], byteCount: UInt64) throws {
    guard let anyPort = SocketAddress("127.0.0.1:0") else { preconditionFailure("invalid address") }
    port = try Socket.listening(at: anyPort).localPort()
    directory = try Directory.makeTemporary(named: "kvsim-fuzz")
    let shell = ["/bin/sh", "-c", Self.script, "sh", directory, "\(byteCount >> 10)"]
    let command = [
      executable, "--id=1", "--peers=1=127.0.0.1:\(port)", "--cluster=7a", "--bootstrap",
      "--no-busy-poll", "--segment-size=16MiB",
    ]
    process = try ChildProcess(shell + command + options, inOwnGroup: false)
    while statisticsPath.isEmpty {
      guard isRunning, uptime < .seconds(60) else {
        throw UsageError("\(executable) failed to start: \(logLines.joined(separator: "\n"))")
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
    let files = try TLSFiles(TLSFiles.Paths(authority: directory + "/node.pem"))
    tls = try TLSContext(files, for: .dialing)
  }

  deinit {
    process.kill()
    while process.exitCode == nil { usleep(1000) }
    let removal = try? ChildProcess(["rm", "-rf", directory], inOwnGroup: false)
    while let removal, removal.exitCode == nil { usleep(1000) }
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
    let text =
      transport == .adminSocket ? "unix:\(directory)/data/admin.socket" : "127.0.0.1:\(port)"
    guard let address = SocketAddress(text),
      let channel = try? SocketChannel.connecting(to: address, tls: transport == .tls ? tls : nil)
    else { return nil }
    return Channel(channel, to: self)
  }

  func pause() { usleep(100) }

  /// Returns a file's contents, which are empty once the process that it describes has exited.
  private static func text(of path: String) -> String {
    let bytes = (try? WholeFile.read(Array(path.utf8), limit: .max)) ?? nil
    return String(decoding: bytes ?? [], as: UTF8.self)
  }
}
