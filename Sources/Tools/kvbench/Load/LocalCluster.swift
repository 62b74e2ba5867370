import RoostPlatform
import Glibc

/// A temporary on-disk cluster that listens on the loopback interface.
///
/// It runs the `kvd` binary from the same directory as `kvbench`.
final class LocalCluster {
  let addresses: [SocketAddress]
  private(set) var processes: [Int32]
  private let rootDirectory: String
  private let executablePath: String
  private let options: LoadOptions

  init(_ options: LoadOptions) throws(LoadError) {
    self.options = options
    // The apply workload needs a custom state machine, so its nodes run `kvbench member`.
    let name = options.workload == .apply ? "kvbench" : "kvd"
    executablePath = Self.executableDirectory() + "/" + name
    // SAFETY: The path is null-terminated.
    guard unsafe access(executablePath, X_OK) == 0 else {
      throw LoadError("\(executablePath) not found; build it with 'swift build -c release'")
    }
    rootDirectory = try Self.makeTemporaryDirectory(in: options.dataDirectory)
    addresses = try Self.freeAddresses(options.nodes)
    processes = [Int32](repeating: 0, count: options.nodes)
    for node in 1...options.nodes { try start(node, bootstrap: true) }
  }

  /// Starts a node that isn't running.
  func start(_ node: Int, bootstrap: Bool = false) throws(LoadError) {
    let peers = zip(1..., addresses).map { "\($0)=\($1)" }.joined(separator: ",")
    var commandLine = [
      executablePath, "--id", "\(node)", "--cluster-id", "be9c", "--peers", peers, "--data-dir",
      "\(rootDirectory)/n\(node)",
    ]
    if options.workload == .apply { commandLine.insert("member", at: 1) }
    if !options.serverOptions.contains(where: { $0.hasPrefix("--protocols") }) {
      commandLine += ["--protocols", "native"]
    }
    commandLine += options.serverOptions + (bootstrap ? ["--bootstrap"] : [])
    processes[node - 1] = try Self.spawn(commandLine, log: "\(rootDirectory)/n\(node).log")
  }

  /// Kills a node with `SIGKILL` and waits for it to exit.
  func kill(_ node: Int) {
    let process = processes[node - 1]
    guard process > 0 else { return }
    _ = Glibc.kill(process, SIGKILL)
    _ = waitpid(process, nil, 0)
    processes[node - 1] = 0
  }

  func shutDown() {
    for node in 1...options.nodes { kill(node) }
    Self.remove(rootDirectory)
  }

  /// The disk space allocated to all nodes' files, in bytes.
  var diskBytes: Int { Self.diskUsage(rootDirectory) }

  /// The last lines of each node's log, for error reports.
  var lastLogLines: String {
    (1...options.nodes).reduce(into: "") { text, node in
      for line in ServerMeter.lines("\(rootDirectory)/n\(node).log").suffix(4) {
        text += "\nnode \(node): \(line)"
      }
    }
  }

  // MARK: System calls

  private static func executableDirectory() -> String {
    var bytes = [UInt8](repeating: 0, count: 4096)
    // SAFETY: `readlink` writes at most `buffer.count` bytes.
    let count = unsafe bytes.withUnsafeMutableBytes { buffer in
      guard let start = buffer.baseAddress else { return 0 }
      return unsafe readlink("/proc/self/exe", start, buffer.count)
    }
    let path = String(decoding: bytes[..<max(count, 0)], as: UTF8.self)
    return path.split(separator: "/").dropLast().reduce("") { $0 + "/" + $1 }
  }

  private static func makeTemporaryDirectory(in directory: String?) throws(LoadError) -> String {
    let parent = directory ?? Process.environment("TMPDIR") ?? "/tmp"
    guard !isMemoryBacked(parent) else {
      throw LoadError("\(parent) is an in-memory file system; set --data-dir to a path on disk")
    }
    let path = "\(parent)/kvbench-\(String(SystemRandom.next(), radix: 36))"
    guard unsafe mkdir(path, 0o700) == 0 else {
      throw LoadError("\(SystemError("create \(path)", errno: errno))")
    }
    return path
  }

  /// Returns whether the directory is on tmpfs or ramfs.
  private static func isMemoryBacked(_ directory: String) -> Bool {
    // SAFETY: `realpath` allocates its result, which is copied and freed here.
    guard let resolvedPath = unsafe realpath(directory, nil) else { return false }
    let path = unsafe String(cString: resolvedPath)
    unsafe free(resolvedPath)
    var best = (length: 0, isMemory: false)
    for line in ServerMeter.lines("/proc/self/mountinfo") {
      let halves = line.split(separator: " - ", maxSplits: 1)
      let fields = halves[0].split(separator: " ")
      guard halves.count == 2, fields.count > 4 else { continue }
      let mountPoint = String(fields[4])
      let containsPath = mountPoint == "/" || path == mountPoint || path.hasPrefix(mountPoint + "/")
      if containsPath, mountPoint.utf8.count >= best.length {
        best = (
          mountPoint.utf8.count, halves[1].hasPrefix("tmpfs ") || halves[1].hasPrefix("ramfs ")
        )
      }
    }
    return best.isMemory
  }

  private static func freeAddresses(_ count: Int) throws(LoadError) -> [SocketAddress] {
    guard let loopback = SocketAddress("127.0.0.1:0") else { return [] }
    do throws(SystemError) {
      return try ports(count, at: loopback).map { loopback.withPort($0) }
    } catch {
      throw LoadError("\(error)")
    }
  }

  /// Returns `count` distinct ports that are currently unused.
  ///
  /// Each port stays bound until all have been found, so the kernel can't assign the same port
  /// twice.
  private static func ports(
    _ count: Int,
    at loopback: SocketAddress
  ) throws(SystemError) -> [UInt16] {
    let socket = try Socket.listening(at: loopback)
    let port = try socket.localPort()
    return count == 1 ? [port] : [port] + (try ports(count - 1, at: loopback))
  }

  private static func spawn(_ commandLine: [String], log: String) throws(LoadError) -> Int32 {
    var actions = unsafe posix_spawn_file_actions_t()
    var attributes = posix_spawnattr_t()
    var emptyMask = sigset_t()
    var process: pid_t = 0
    // SAFETY: Everything initialized here is destroyed below. The argument array is
    // null-terminated, and its strings outlive the call.
    unsafe posix_spawn_file_actions_init(&actions)
    unsafe posix_spawn_file_actions_addopen(&actions, 0, "/dev/null", O_RDONLY, 0)
    unsafe posix_spawn_file_actions_addopen(&actions, 1, log, O_WRONLY | O_CREAT | O_APPEND, 0o600)
    unsafe posix_spawn_file_actions_adddup2(&actions, 1, 2)
    unsafe posix_spawnattr_init(&attributes)
    unsafe sigemptyset(&emptyMask)
    unsafe posix_spawnattr_setsigmask(&attributes, &emptyMask)
    unsafe posix_spawnattr_setflags(&attributes, Int16(POSIX_SPAWN_SETSIGMASK))
    var arguments = unsafe commandLine.map { unsafe strdup($0) } + [nil]
    let result = unsafe posix_spawn(
      &process,
      commandLine[0],
      &actions,
      &attributes,
      &arguments,
      environ
    )
    unsafe arguments.forEach { unsafe free($0) }
    unsafe posix_spawn_file_actions_destroy(&actions)
    unsafe posix_spawnattr_destroy(&attributes)
    guard result == 0 else {
      throw LoadError("\(SystemError("start \(commandLine[0])", errno: result))")
    }
    return process
  }

  private static func directoryEntries(_ path: String) -> [String] {
    guard let directory = try? Directory(at: path) else { return [] }
    return (try? directory.names()) ?? []
  }

  private static func remove(_ path: String) {
    for name in directoryEntries(path) { remove("\(path)/\(name)") }
    // SAFETY: The path is null-terminated and names a file or a now-empty directory.
    _ = unsafe Glibc.remove(path)
  }

  private static func diskUsage(_ path: String) -> Int {
    var fileStatus = stat()
    // SAFETY: `lstat` writes only to the local struct.
    guard unsafe lstat(path, &fileStatus) == 0 else { return 0 }
    guard fileStatus.st_mode & S_IFMT == S_IFDIR else { return fileStatus.st_blocks * 512 }
    return directoryEntries(path).reduce(0) { $0 + diskUsage("\(path)/\($1)") }
  }
}
