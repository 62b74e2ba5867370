import RoostBase
import RoostCodec
import RoostDisk
import RoostPlatform
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// Performs the socket and file I/O that a `Server` requests, leaving all protocol logic to the
/// server.
///
/// This type must be accessed only from the event loop thread.
final class NodeDriver {
  private enum Token {
    static let listener = UInt64.max - 1
    static let disk = UInt64.max - 2
    static let adminSocket = UInt64.max - 3
  }

  private final class SocketState {
    let id: ConnectionID
    let channel: SocketChannel
    /// The remote address of an outbound connection, or `nil` for an inbound one.
    let address: SocketAddress?
    /// Whether a nonblocking connect is in progress.
    var isConnecting: Bool
    /// The peer's configured address, or `nil` for an inbound connection.
    let peer: String?
    /// Whether the client has begun a TLS handshake, or `nil` if it hasn't sent anything yet.
    var startsWithHello: Bool?
    /// Whether a hangup or socket error was reported.
    ///
    /// If so, the driver keeps reading until it reaches EOF or a read fails.
    var sawHangup = false

    init(
      _ id: ConnectionID,
      _ channel: SocketChannel,
      to address: SocketAddress? = nil,
      peer: String? = nil
    ) {
      self.id = id
      self.channel = channel
      self.address = address
      isConnecting = address != nil
      self.peer = peer
    }
  }

  /// The maximum number of connections accepted per turn.
  private static let acceptLimit = 64

  private let configuration: NodeConfiguration
  private let loop: EventLoop
  /// The socket for clients and peers, or `nil` once the node is stopping.
  private var listener: Socket?
  /// The listener's bound address, including the assigned port if port 0 was requested.
  let address: SocketAddress
  private let disk: FileDisk
  private let storage: Storage
  private var server: Server
  /// The open sockets, indexed by connection slot.
  private var sockets: [SocketState?] = []
  /// The outbound connections that are waiting for an address.
  private var lookups: [ConnectionID: Resolver.Lookup] = [:]
  /// The receiver of a backup, from the first attempt to restore one until the cluster exists.
  private var backupReceiver: BackupReceiver?
  /// The TLS certificates, or `nil` if TLS is disabled.
  private var certificates: NodeCertificates?
  /// The Unix socket that gives the data directory's owner full access, or `nil` if its path is too
  /// long.
  private let adminSocket: Socket?
  private let audit: AuditLog
  /// The in-process client connections, keyed by connection token.
  private var pipes: [UInt64: MemoryPipe] = [:]
  private let inProcessClients: InProcessClients
  private let events: NodeEventBroadcaster
  private var application: ApplicationBridge
  /// The fatal error that stopped the node, if any.
  private(set) var failure: NodeError?
  /// The time of the next resource usage sample.
  private var nextMeasurement: UInt64 = 0
  private var memoryMonitor: MemoryMonitor
  /// The fault injector, or `nil` if no fault file is configured.
  private var faults: NodeFaultInjector?
  private var buffer = [UInt8](repeating: 0, count: Server.maxReadSize)

  init(
    _ configuration: NodeConfiguration,
    loop: EventLoop,
    _ inProcessClients: InProcessClients,
    _ events: NodeEventBroadcaster
  ) throws(NodeError) {
    let validated = try configuration.validated()
    certificates = try configuration.loadCertificates()
    self.configuration = configuration
    self.loop = loop
    memoryMonitor = MemoryMonitor(configuration.limits)
    self.inProcessClients = inProcessClients
    self.events = events
    faults = configuration.faultFile.map { NodeFaultInjector(in: $0) }
    (server, storage, disk, audit) = try NodeStartup.recover(configuration, validated)
    application = ApplicationBridge(server.replica, events)
    do throws(SystemError) {
      adminSocket = try Self.openAdminSocket(configuration, loop)
    } catch {
      throw NodeError(error, "\(error)")
    }
    do throws(SystemError) {
      let listener = try Socket.listening(at: validated.listen)
      address =
        validated.listen.port == 0
        ? validated.listen.withPort(try listener.localPort()) : validated.listen
      try loop.register(listener.descriptor.rawValue, token: Token.listener)
      self.listener = consume listener
    } catch {
      throw .listen(
        error.isAddressInUse
          ? """
          address \(validated.listen) is already in use; stop the other process or change --listen
          """
          : "\(error)"
      )
    }
    do throws(SystemError) {
      try loop.register(disk.notificationDescriptor, token: Token.disk)
    } catch {
      throw .system("\(error)")
    }
    recordStaticMetrics()
  }

  /// Returns the admin socket, or logs a warning and returns `nil` if it can't be created.
  ///
  /// The node can serve without it, and some file systems can't hold a private socket. For example,
  /// `chmod` fails on one in a folder that a Mac shares with a container.
  private static func openAdminSocket(
    _ configuration: NodeConfiguration,
    _ loop: EventLoop
  ) throws(SystemError) -> Socket? {
    let path = "unix:\(configuration.dataDirectory)/\(NodeConfiguration.adminSocketName)"
    guard let address = SocketAddress(path) else {
      configuration.log?(.warning, "admin socket disabled because its path is too long: \(path)")
      return nil
    }
    let adminSocket: Socket
    do {
      adminSocket = try Socket.listening(at: address, isPrivate: true)
    } catch {
      configuration.log?(.warning, "admin socket disabled: \(error)")
      return nil
    }
    try loop.register(adminSocket.descriptor.rawValue, token: Token.adminSocket)
    return adminSocket
  }

  deinit {
    // Remove the admin socket while the directory is still locked. A stopped node's directory
    // should contain only files that can be copied.
    if adminSocket != nil {
      WholeFile.remove("\(configuration.dataDirectory)/\(NodeConfiguration.adminSocketName)")
    }
    application.close()
    inProcessClients.shutDown()
    for pipe in pipes.values { pipe.close(at: .node) }
  }

  /// The local copy of the application's state machine.
  var machine: (any ReplicatedMachine)? { server.replica.machine }

  var metrics: [NodeMetric] { NodeMetric.all(in: server.status()) }

  var readiness: NodeReadiness { NodeReadiness(server.readiness) }

  var monitor: MachineMonitor? { application.monitor }

  func saveSnapshot() -> ApplicationBridge.SnapshotResult {
    application.saveSnapshot(of: &server.replica)
  }

  /// Records the metrics that are constant for the lifetime of the process.
  private func recordStaticMetrics() {
    server.didMeasure(.openFileLimit, UInt64(Process.descriptorLimit))
    server.didMeasure(.startTime, UInt64(SystemClock.wallClock().seconds))
  }

  func beginShutdown() {
    storage.checkFiles()
    server.beginShutdown()
  }

  /// Reloads the certificates immediately if their files have changed.
  func refreshCertificates() {
    certificates?.poll(now: SystemClock.monotonicNanoseconds(), force: true)
    nextMeasurement = 0
  }

  /// Runs one event loop turn and returns the next deadline, or `nil` if the node should exit.
  func turn(ready: [Readiness]) -> UInt64? {
    let start = SystemClock.monotonicNanoseconds()
    if start >= nextMeasurement { sampleResourceUsage(now: start) }
    server.beginTurn(now: Instant(nanoseconds: start))
    measureMemory(now: start)
    let (seconds, milliseconds) = SystemClock.wallClock()
    server.setWallTime(Int64(seconds) * 1000 + Int64(milliseconds))
    if backupReceiver != nil { pollBackupReceiver() }
    if faults != nil { applyFaults(now: start) }
    for event in ready { handleReadiness(event) }
    if server.context.node.isStopping { listener = nil }
    if ready.contains(where: { $0.token == Token.listener }) { acceptConnections() }
    if !lookups.isEmpty { connectResolvedPeers() }
    pollInProcessClients()
    let recorder = application.monitor?.recorder
    do throws(NodeError) {
      while let step = server.next() {
        recorder?.flush()
        try perform(step)
      }
    } catch {
      failure = error
    }
    recorder?.flush()
    if application.isWaiting { application.didFinishTurn(of: server.replica) }
    audit.flush()
    loop.setAllowsBusyPolling(!server.isAnsweringProbes)
    let next = server.endTurn(nanoseconds: SystemClock.monotonicNanoseconds() - start)
    guard let next, failure == nil else { return nil }
    if faults?.checksInvariants == true, let violation = server.invariantViolation {
      fatalError(violation)
    }
    var deadline = min(next.nanoseconds, faults?.nextDeadline ?? .max)
    for lookup in lookups.values { deadline = min(deadline, lookup.deadline) }
    return deadline
  }

  private func measureMemory(now: UInt64) {
    let result = memoryMonitor.measure(
      now: now,
      stateByteCount: server.replica.state.memoryByteCount
    )
    guard let (byteCount, isTrimmed) = result else { return }
    server.didMeasureMemory(byteCount, of: memoryMonitor.budget)
    guard isTrimmed, configuration.isStandalone else { return }
    server.shedUnaccountedMemory(processByteCount: byteCount, of: memoryMonitor.budget)
  }

  private func pollBackupReceiver() {
    for (event, identity) in backupReceiver?.takeEvents() ?? [] {
      server.didLoadBackup(event, for: identity)
    }
    if !server.replica.consensus.isNewCluster { backupReceiver = nil }
  }

  /// Disconnects partitioned peers and submits storage requests whose injected delay has elapsed.
  private func applyFaults(now: UInt64) {
    if faults?.poll(now: now) == true {
      for connection in sockets.compactMap(\.self) {
        guard let peer = connection.peer, faults?.blockedAddresses.contains(peer) == true else {
          continue
        }
        server.didDisconnect(connection.id, because: "injected network partition")
      }
    }
    for work in faults?.takeDue(now: now) ?? [] { storage.perform(work) }
  }

  /// Reports resource usage to the server.
  ///
  /// This takes several system calls, so it runs only once per second.
  private func sampleResourceUsage(now: UInt64) {
    nextMeasurement = now + 1_000_000_000
    server.didMeasure(.cpuNanoseconds, ResourceUsage.cpuNanoseconds)
    if certificates != nil { pollCertificates(now: now) }
    let samples: [(StatusField, UInt64?)] = [
      (.residentBytes, ResourceUsage.residentByteCount),
      (.openFiles, ResourceUsage.openFileCount),
      (.diskFreeBytes, ResourceUsage.freeByteCount(at: configuration.dataDirectory)),
    ]
    for (field, value) in samples { if let value { server.didMeasure(field, value) } }
  }

  private func pollCertificates(now: UInt64) {
    certificates?.poll(now: now)
    server.setCertificateHosts(certificates?.serverContext?.localCertificate?.hosts ?? [])
    server.didMeasure(.certificateExpiry, UInt64(max(0, certificates?.expiry ?? 0)))
    server.didMeasure(.certificateFault, certificates?.reloadError == nil ? 0 : 1)
  }

  private func handleReadiness(_ event: Readiness) {
    switch event.token {
    // The listener can be reported several times in one turn.
    case Token.listener: break
    case Token.adminSocket: acceptAdminConnections()
    // Completions are collected later, in the server's `pollStorage` step.
    case Token.disk:
      disk.clearNotification()
      storage.diskDidSignal()
    default:
      let id = ConnectionID(token: event.token)
      guard let connection = socketState(id) else { return }
      if connection.isConnecting, let address = connection.address {
        connection.isConnecting = false
        if let error = connection.channel.connectionError(to: address) {
          let wasRefused = error.isConnectionRefused
          return server.didDisconnect(id, because: error.reason, wasRefused: wasRefused)
        }
        handleConnected(connection)
      }
      if event.isBroken { connection.sawHangup = true }
      if event.hasFailed { server.markFailed(id) }
      if event.canRead, connection.channel.isUnread { inspectHello(on: connection) }
      if event.canRead || event.isBroken { server.markReadable(id) }
      if event.canWrite { server.markWritable(id) }
    }
  }

  /// Shows the server the start of a TLS handshake before it decides when to pay for it.
  private func inspectHello(on connection: SocketState) {
    if connection.startsWithHello == nil {
      let count = connection.channel.peekAtHello(into: &buffer)
      connection.startsWithHello = count > 0
      if count > 0 { server.didPeek(at: buffer[..<count], on: connection.id) }
    }
    // Nobody is waiting for the answer anymore.
    guard connection.sawHangup, connection.startsWithHello == true else { return }
    server.didDisconnect(connection.id, because: nil)
  }

  /// Handles an established outbound connection.
  ///
  /// With TLS, this starts the handshake, and the server isn't notified until it completes.
  private func handleConnected(_ connection: SocketState) {
    server.didOpenSocket(connection.id)
    guard connection.channel.needsHandshake else { return server.didConnect(connection.id) }
    do throws(SystemError) {
      _ = try connection.channel.send([], from: 0)
    } catch {
      server.didDisconnect(connection.id, because: error.reason)
    }
  }

  private func perform(_ step: Step) throws(NodeError) {
    switch step {
    case .receive(let id, let byteLimit): receive(id, byteLimit)
    case .send(let id): send(id)
    case .connect(let id, let peer): connect(id, peer)
    case .close(let id):
      lookups[id] = nil
      if let socket = socketState(id), let address = socket.address, let peer = socket.peer {
        didFail(address, of: peer)
      }
      if socketState(id) != nil { sockets[id.slot] = nil }
      pipes.removeValue(forKey: id.token)?.close(at: .node)
    case .resetOnClose(let id, let byteLimit):
      guard let channel = socketState(id)?.channel, channel.bufferByteCount > byteLimit else {
        break
      }
      channel.resetOnClose()
    case .inspect(let id):
      let channel = socketState(id)?.channel
      let unread = pipes[id.token]?.unreadByteCount(from: .node)
      guard let count = channel?.unacknowledgedByteCount ?? unread else { break }
      let bufferByteCount = channel?.bufferByteCount ?? 0
      server.didInspect(id, unacknowledgedByteCount: count, bufferByteCount: bufferByteCount)
    case .listen(let isListening): try setListening(isListening)
    case .store(let work):
      if case .save = work { audit.sync() }
      let isDelayed = faults?.delayIfNeeded(work, now: SystemClock.monotonicNanoseconds()) ?? false
      if !isDelayed { storage.perform(work) }
    case .restore(let step, let identity):
      var configuration = configuration
      configuration.machine = server.replica.state.machine
      backupReceiver = backupReceiver ?? BackupReceiver(configuration)
      backupReceiver?.perform(step, for: identity)
    case .pollStorage: if storage.needsPoll { try pollStorage() }
    case .log(let line):
      configuration.log?(RoostLogLevel(line.severity), Escaping.field(Array(line.text.utf8)))
    case .audit(let line): audit.add(line.record, isRejection: line.isRejection, from: line.address)
    case .notify(.reply(let kind, let nanoseconds, let error)):
      configuration.trace?(NodeRequestTrace(kind, nanoseconds: nanoseconds, error))
    case .notify(let notice): if let event = NodeEvent(notice) { events.send(event) }
    case .exit(.outdated(let reason)): throw .outdated(reason)
    case .exit(.outOfMemory(let reason)), .exit(.unusableBackup(let reason)):
      throw .configuration(reason)
    case .exit(.restoreFailed(let reason)): throw .disk(reason)
    case .exit(.logConflict(let entry)): throw .storage(ExitError.logConflict(entry).message)
    case .yield: Thread.yield()
    }
  }

  /// Delivers storage completions to the server, or stops the node if the disk has failed.
  ///
  /// After a failure the on-disk state is unknown, so the node must not send any more messages. A
  /// restart recovers whatever was persisted.
  private func pollStorage() throws(NodeError) {
    do throws(StorageFailure) {
      let results = try storage.takeResults()
      for result in results { application.observe(result) }
      server.handleStorageCompletions(results)
    } catch {
      throw logged(error.isPermanent ? .configuration("\(error)") : .disk("\(error)"))
    }
  }

  private func logged(_ error: NodeError) -> NodeError {
    configuration.log?(.error, error.description)
    return error
  }

  // MARK: In-process clients

  private func pollInProcessClients() {
    guard let opened = inProcessClients.takeOpened() else { return }
    for pipe in opened {
      guard let id = server.didAccept(from: .thisProcess) else {
        pipe.close(at: .node)
        continue
      }
      pipes[id.token] = pipe
    }
    for token in pipes.keys.sorted() where pipes[token]?.isReadable(at: .node) == true {
      server.markReadable(ConnectionID(token: token))
    }
  }

  private func receive(_ id: ConnectionID, _ byteLimit: Int, from pipe: MemoryPipe) {
    let (bytes, isClosed) = pipe.read(upTo: byteLimit, at: .node)
    if !bytes.isEmpty { server.didReceive(bytes.span, on: id) }
    if isClosed {
      server.didDisconnect(id, because: nil)
    } else if pipe.isReadable(at: .node) {
      server.markReadable(id)
    }
  }

  // MARK: Sockets

  private func socketState(_ id: ConnectionID) -> SocketState? {
    guard id.slot < sockets.count, let connection = sockets[id.slot], connection.id == id else {
      return nil
    }
    return connection
  }

  private func add(_ connection: SocketState) throws(SystemError) {
    while sockets.count <= connection.id.slot { sockets.append(nil) }
    sockets[connection.id.slot] = connection
    try loop.registerEdgeTriggered(connection.channel.descriptor, token: connection.id.token)
  }

  private func acceptConnections() {
    do throws(SystemError) {
      for _ in 0..<Self.acceptLimit {
        guard let socket = try listener?.accept() else { return }
        let host = address.isUnixSocket ? nil : socket.peerHost
        // The peer address is unavailable if the client has already disconnected. Treat it as
        // remote so it doesn't get loopback privileges.
        let isLoopback = host.map { SocketAddress.isLoopback(host: $0) } ?? false
        let source: ConnectionSource =
          address.isUnixSocket ? .unixSocket : isLoopback ? .loopback : .network
        guard let id = server.didAccept(from: source, address: host) else { continue }
        if let context = certificates?.serverContext, !address.isUnixSocket {
          try add(SocketState(id, SocketChannel(socket, accepting: context)))
        } else {
          try add(SocketState(id, SocketChannel(socket)))
        }
      }
    } catch {
      server.didFailToAccept(because: "\(error)")
    }
  }

  private func acceptAdminConnections() {
    do throws(SystemError) {
      while let socket = try adminSocket?.accept() {
        guard let id = server.didAccept(from: .dataDirectory) else { continue }
        try add(SocketState(id, SocketChannel(socket)))
      }
    } catch {
      server.didFailToAccept(because: "\(error)")
    }
  }

  private func setListening(_ isListening: Bool) throws(NodeError) {
    guard let descriptor = listener?.descriptor.rawValue else { return }
    do throws(SystemError) {
      try loop.update(descriptor, token: Token.listener, reading: isListening, writing: false)
    } catch {
      throw logged(.system("\(error)"))
    }
  }

  private func connect(_ id: ConnectionID, _ peer: String) {
    guard faults?.blockedAddresses.contains(peer) != true else {
      return server.didDisconnect(id, because: "injected network partition")
    }
    switch Destination(peer) {
    case nil: server.didDisconnect(id, because: "invalid address '\(peer)'")
    case .address(let address)?: connect(id, to: address, peer: peer)
    case .name(let name)?:
      lookups[id] = Resolver.shared.lookUp(name) { [weak loop] in loop?.wakeUp() }
    }
  }

  private func connectResolvedPeers() {
    for (id, lookup) in lookups {
      do throws(HostName.LookupError) {
        guard let address = try Resolver.shared.address(from: lookup) else { continue }
        connect(id, to: address, peer: "\(lookup.name)")
      } catch {
        server.didDisconnect(id, because: "DNS lookup failed: \(error.reason)")
      }
      lookups[id] = nil
    }
  }

  private func didFail(_ address: SocketAddress, of peer: String) {
    if case .name(let name)? = Destination(peer) { Resolver.shared.didFail(address, of: name) }
  }

  private func connect(
    _ id: ConnectionID,
    to address: SocketAddress,
    peer: String,
    isEncrypted: Bool = true
  ) {
    do throws(SystemError) {
      let channel = try SocketChannel.connecting(
        to: address,
        serverName: NodeConfiguration.host(of: peer),
        tls: isEncrypted ? certificates?.clientContext : nil
      )
      if let hint = server.memberHint(for: id) { channel.offerProtocol(hint) }
      try add(SocketState(id, channel, to: address, peer: peer))
    } catch {
      didFail(address, of: peer)
      server.didDisconnect(id, because: error.reason, wasRefused: error.isConnectionRefused)
    }
  }

  private func receive(_ id: ConnectionID, _ byteLimit: Int) {
    guard let connection = socketState(id) else {
      if let pipe = pipes[id.token] { receive(id, byteLimit, from: pipe) }
      return
    }
    do throws(SystemError) {
      let result = try read(connection, byteLimit)
      if let peer = connection.channel.takeTLSPeer() {
        server.didCompleteTLSHandshake(id, PeerCertificate(peer))
        if connection.address != nil { server.didConnect(id) }
      }
      // Readiness is edge-triggered, so schedule another read if more data may be available.
      switch result {
      case .bytes(let count):
        server.didReceive(buffer.span.extracting(first: count), on: id)
        if connection.channel.shouldReadAgain || connection.sawHangup { server.markReadable(id) }
      case .wouldBlock: if connection.channel.shouldReadAgain { server.markReadable(id) }
      case .endOfStream: server.didReachEndOfInput(on: id)
      }
    } catch {
      guard error.isPlaintextPeer, certificates?.acceptsPlaintext == true,
        let address = connection.address,
        let peer = connection.peer
      else { return server.didDisconnect(id, because: error.reason) }
      // The cluster is migrating to TLS and this peer hasn't enabled it yet, so retry in plaintext.
      connect(id, to: address, peer: peer, isEncrypted: false)
    }
  }

  /// Reads into ``buffer``, and reports the cost of TLS even if the read fails.
  private func read(_ connection: SocketState, _ limit: Int) throws(SystemError) -> ReceiveResult {
    let start = certificates == nil ? 0 : SystemClock.monotonicNanoseconds()
    defer { reportTLSUsage(of: connection, since: start) }
    return try connection.channel.receive(into: &buffer, upTo: limit)
  }

  private func reportTLSUsage(of connection: SocketState, since start: UInt64?) {
    guard let byteCount = connection.channel.tlsByteCount else { return }
    server.didUseTLS(
      on: connection.id,
      nanoseconds: start.map { Int(SystemClock.monotonicNanoseconds() - $0) } ?? 0,
      heldByteCount: byteCount,
      hasAnswered: connection.channel.hasSentCiphertext
    )
  }

  private func send(_ id: ConnectionID) {
    let connection = socketState(id)
    if connection == nil, let pipe = pipes[id.token] {
      return server.send(on: id) { bytes, offset in
        pipe.write(bytes[offset...], from: .node)
        return bytes.count - offset
      }
    }
    guard let connection, !connection.isConnecting else { return }
    var failure: SystemError?
    server.send(on: id) { bytes, offset in
      do throws(SystemError) {
        return try connection.channel.send(bytes, from: offset)
      } catch {
        failure = error
        return 0
      }
    }
    // The server has already charged for the bytes, to which encryption is proportional.
    reportTLSUsage(of: connection, since: nil)
    if let failure { server.didDisconnect(id, because: failure.reason) }
  }
}

extension PeerCertificate {
  /// Extracts the fields the server needs, or returns `nil` if the peer presented no certificate.
  init?(_ peer: TLSPeer) {
    guard let certificate = peer.certificate else { return nil }
    self.init(
      commonName: certificate.commonName,
      canBeMember: peer.hasMemberCertificate,
      hosts: certificate.hosts
    )
  }
}

extension RoostLogLevel {
  init(_ severity: LogSeverity) {
    self =
      switch severity {
      case .info: .info
      case .warning: .warning
      case .error: .error
      }
  }
}
