import RoostBase
import RoostDisk
import RoostPlatform
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// Drives a ``Server`` over real sockets and files: it performs steps and decides nothing.
///
/// The loop's thread alone touches any of it.
final class NodeDriver {
  private enum Token {
    static let listener = UInt64.max - 1
    static let disk = UInt64.max - 2
    static let adminSocket = UInt64.max - 3
  }

  /// A connection's socket.
  private final class SocketState {
    let id: ConnectionID
    let channel: SocketChannel
    /// Where it leads, if this node has made the connection.
    let address: SocketAddress?
    /// The kernel has not decided on the connection.
    var isConnecting: Bool
    /// The member's address, if this node has made the connection.
    let peer: String?
    /// Whether it comes from a host of a member, whose handshakes don't wait behind those of others.
    var isFromMemberHost = false
    /// The other side has closed, or the connection broke: reading goes on until it says so.
    var hasEnded = false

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

  /// How many connections are taken in one turn.
  private static let acceptLimit = 64
  /// How many handshakes of TLS may begin in one turn from hosts of members, and as many from others: each costs a millisecond,
  /// and members must be heard in between.
  private static let handshakeLimit = 8

  private let configuration: NodeConfiguration
  private let loop: EventLoop
  private let listener: Socket
  /// Where the listener really is: the port is known only now if 0 was asked for.
  let address: SocketAddress
  private let disk: FileDisk
  private let storage: Storage
  private var server: Server
  /// By the connections' slots.
  private var sockets: [SocketState?] = []
  private let resolver: DNSResolver
  /// Connections that wait for the address of a name, with the name.
  private var awaitingDNS: [ConnectionID: String] = [:]
  private let archive: ArchiveManager?
  /// nil: no connection is encrypted.
  private var certificates: NodeCertificates?
  private var handshakesLeft = (members: 0, others: 0)
  /// Connections whose handshakes wait for the next turn.
  private var waitingHandshakes: [ConnectionID] = []
  /// Hosts that this node has dialled: members connect from there.
  private var memberHosts: Set<String> = []
  /// The way in for who owns the data directory, whatever users there are; nil: its path is too long for a socket.
  private let adminSocket: Socket?
  private var audit: AuditTrail
  /// Connections of clients in this process, by their tokens.
  private var pipes: [UInt64: MemoryPipe] = [:]
  private let inProcessClients: InProcessClients
  private let events: NodeEvents
  /// Why the node can't go on.
  private(set) var failure: NodeError?
  /// When the use of the machine is measured again.
  private var nextMeasurement: UInt64 = 0
  /// nil as long as nobody plans any.
  private var faults: PlannedFaults?
  private var buffer = [UInt8](repeating: 0, count: Server.maxReadSize)

  init(
    _ configuration: NodeConfiguration,
    loop: EventLoop,
    _ inProcessClients: InProcessClients,
    _ events: NodeEvents
  ) throws(NodeError) {
    let checked = try configuration.checked()
    certificates = try configuration.certificates()
    self.configuration = configuration
    self.loop = loop
    resolver = DNSResolver(loop)
    self.inProcessClients = inProcessClients
    self.events = events
    faults = configuration.faultFile.map { PlannedFaults(in: $0) }
    (server, storage, disk) = try NodeStart.recover(configuration, checked)
    do throws(SystemError) {
      archive = try configuration.logRetention.map { (duration) throws(SystemError) in
        try ArchiveManager(
          in: configuration.dataDirectory,
          keeping: duration,
          log: configuration.log
        )
      }
    } catch {
      throw .system("\(error)")
    }
    do throws(SystemError) {
      audit = try AuditTrail(in: configuration.dataDirectory, log: configuration.log)
      adminSocket = try Self.openAdminSocket(configuration, loop)
    } catch {
      throw .system("\(error)")
    }
    do throws(SystemError) {
      listener = try Socket.listening(at: checked.listen)
      address =
        checked.listen.port == 0
        ? checked.listen.withPort(try listener.localPort()) : checked.listen
      try loop.register(listener.descriptor.number, token: Token.listener)
    } catch {
      throw .listen(
        error.isAddressInUse
          ? "\(checked.listen) is in use by another program; end it, or listen elsewhere"
          : "\(error)"
      )
    }
    do throws(SystemError) {
      try loop.register(disk.notificationDescriptor, token: Token.disk)
    } catch {
      throw .system("\(error)")
    }
    measureOnce()
  }

  private static func openAdminSocket(
    _ configuration: NodeConfiguration,
    _ loop: EventLoop
  ) throws(SystemError) -> Socket? {
    let path = "unix:\(configuration.dataDirectory)/\(NodeConfiguration.adminSocketName)"
    guard let address = SocketAddress(path) else {
      configuration.log?(.warning, "no socket for its owner: the path is too long: \(path)")
      return nil
    }
    let adminSocket = try Socket.listening(at: address, isPrivate: true)
    try loop.register(adminSocket.descriptor.number, token: Token.adminSocket)
    return adminSocket
  }

  deinit {
    // While the directory is still locked: a copy of it has only files.
    if adminSocket != nil {
      WholeFile.remove("\(configuration.dataDirectory)/\(NodeConfiguration.adminSocketName)")
    }
    inProcessClients.shutDown()
    for pipe in pipes.values { pipe.close(at: .node) }
  }

  /// The application's own state machine as this node has it.
  var machine: (any ReplicatedMachine)? { server.replica.state.machine }

  /// What never changes while the process runs.
  private func measureOnce() {
    server.didMeasure(.openFileLimit, UInt64(Process.descriptorLimit))
    server.didMeasure(.startTime, UInt64(SystemClock.wallClock().seconds))
  }

  func beginStop() { server.beginShutdown() }

  /// Looks at once whether certificates were exchanged.
  func refreshCertificates() {
    certificates?.poll(now: SystemClock.monotonicNanoseconds(), force: true)
    nextMeasurement = 0
  }

  /// Takes one turn, and answers when the next one is due at the latest; nil ends the node.
  func turn(ready: [Readiness]) -> UInt64? {
    let start = SystemClock.monotonicNanoseconds()
    if start >= nextMeasurement { measure(now: start) }
    server.beginTurn(now: Instant(nanoseconds: start))
    let (seconds, milliseconds) = SystemClock.wallClock()
    server.setWallTime(Int64(seconds) * 1000 + Int64(milliseconds))
    // Before a leader tells it, this node knows the cluster's time only as it was when the last entry came.
    if let archive, server.replica.leader != .zero {
      archive.recordClockSample(server.clusterTime, at: seconds * 1000 + milliseconds, now: start)
    }
    if faults != nil { applyFaults(now: start) }
    handshakesLeft = (Self.handshakeLimit, Self.handshakeLimit)
    for id in waitingHandshakes { server.markReadable(id) }
    waitingHandshakes.removeAll(keepingCapacity: true)
    for place in ready { handleReadiness(place) }
    if !awaitingDNS.isEmpty { connectResolvedPeers() }
    pollInProcessClients()
    while failure == nil, let step = server.next() { perform(step) }
    audit.flush()
    let next = server.endTurn(nanoseconds: SystemClock.monotonicNanoseconds() - start)
    guard let next, failure == nil else { return nil }
    guard waitingHandshakes.isEmpty else { return start }
    return min(next.nanoseconds, faults?.nextDeadline ?? .max)
  }

  /// Ends the connections to members that are cut off, and begins the writes that were late enough.
  private func applyFaults(now: UInt64) {
    if faults?.poll(now: now) == true {
      for line in sockets.compactMap(\.self) {
        guard let peer = line.peer, faults?.cut.contains(peer) == true else { continue }
        server.didDisconnect(line.id, because: "a planned fault cuts it off")
      }
    }
    for work in faults?.takeDue(now: now) ?? [] { storage.perform(work) }
  }

  /// Tells the server what it can't know of the machine; once a second, since that takes some system calls.
  private func measure(now: UInt64) {
    nextMeasurement = now + 1_000_000_000
    server.didMeasure(.processorNanoseconds, ResourceUsage.processorNanoseconds)
    if certificates != nil { measureCertificates(now: now) }
    let told: [(StatusField, UInt64?)] = [
      (.residentBytes, ResourceUsage.residentByteCount),
      (.openFiles, ResourceUsage.openFileCount),
      (.diskFreeBytes, ResourceUsage.freeByteCount(at: configuration.dataDirectory)),
    ]
    for (field, value) in told { if let value { server.didMeasure(field, value) } }
  }

  private func measureCertificates(now: UInt64) {
    certificates?.poll(now: now)
    server.didMeasure(.certificateExpiry, UInt64(max(0, certificates?.expiry ?? 0)))
    server.didMeasure(.certificateFault, certificates?.fault == nil ? 0 : 1)
  }

  private func handleReadiness(_ place: Readiness) {
    switch place.token {
    case Token.listener: acceptAll()
    case Token.adminSocket: acceptAdminConnections()
    // What the disk has done is asked for when the server wants to know it.
    case Token.disk: disk.clearNotification()
    default:
      let id = ConnectionID(token: place.token)
      guard let line = socketState(id) else { return }
      if line.isConnecting, let address = line.address {
        line.isConnecting = false
        if let error = line.channel.connectionError(to: address) {
          return server.didDisconnect(id, because: error.reason)
        }
        begin(line)
      }
      if place.isBroken { line.hasEnded = true }
      if place.canRead || place.isBroken { server.markReadable(id) }
      if place.canWrite { server.markWritable(id) }
    }
  }

  /// A connection that this node has made is there; if it is to be encrypted, the server is told once that is agreed on.
  private func begin(_ line: SocketState) {
    guard line.channel.needsHandshake else { return server.didConnect(line.id) }
    do throws(SystemError) {
      _ = try line.channel.send([], from: 0)
    } catch {
      server.didDisconnect(line.id, because: error.reason)
    }
  }

  private func perform(_ step: Step) {
    switch step {
    case .receive(let id, let byteLimit): receive(id, byteLimit)
    case .send(let id): send(id)
    case .connect(let id, let text): connect(id, text)
    case .close(let id):
      awaitingDNS[id] = nil
      if socketState(id) != nil { sockets[id.slot] = nil }
      pipes.removeValue(forKey: id.token)?.close(at: .node)
    case .inspect(let id):
      let unread = pipes[id.token]?.unreadByteCount(from: .node)
      guard let count = socketState(id)?.channel.unacknowledgedByteCount ?? unread else { break }
      server.didInspect(id, unacknowledgedByteCount: count)
    case .listen(let isListening): listen(isListening)
    case .store(let work):
      let isHeld = faults?.hold(work, now: SystemClock.monotonicNanoseconds()) ?? false
      if !isHeld { storage.perform(work) }
    case .pollStorage: pollStorage()
    case .log(let line): configuration.log?(LogLevel(line.severity), line.text)
    case .audit(let entry):
      audit.add(entry.members, from: socketState(entry.connection)?.channel.peerHost)
    case .notify(let notice): events.send(NodeEvent(notice))
    case .exitOutdated(let reason): failure = .outdated(reason)
    case .returnMemory: Memory.releaseFreeMemory()
    case .yield: Thread.yield()
    }
  }

  /// Ends the node if the disk has failed: nobody knows what is stored, so nothing more may leave.
  ///
  /// A new start reads what is there.
  private func pollStorage() {
    do throws(StorageFailure) {
      server.handleStorageCompletions(try storage.takeResults())
    } catch {
      fail(.disk("\(error)"))
    }
  }

  private func fail(_ error: NodeError) {
    configuration.log?(.error, "\(error)")
    failure = error
  }

  // MARK: Clients in this process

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
    let (bytes, isEnded) = pipe.read(upTo: byteLimit, at: .node)
    if !bytes.isEmpty { server.didReceive(bytes.span, on: id) }
    if isEnded {
      server.didDisconnect(id, because: nil)
    } else if pipe.isReadable(at: .node) {
      server.markReadable(id)
    }
  }

  // MARK: Sockets

  private func socketState(_ id: ConnectionID) -> SocketState? {
    guard id.slot < sockets.count, let line = sockets[id.slot], line.id == id else { return nil }
    return line
  }

  private func add(_ line: SocketState) throws(SystemError) {
    while sockets.count <= line.id.slot { sockets.append(nil) }
    sockets[line.id.slot] = line
    try loop.registerForChanges(line.channel.descriptor, token: line.id.token)
  }

  private func acceptAll() {
    do throws(SystemError) {
      for _ in 0..<Self.acceptLimit {
        guard let socket = try listener.accept() else { return }
        let host = address.isPath ? nil : socket.peerHost
        // Whoever has gone already has no host, and must not pass for somebody near.
        let isNear = host.map { SocketAddress.isLoopback(host: $0) } ?? false
        let source: ConnectionSource =
          address.isPath ? .unixSocket : isNear ? .loopback : .network
        guard let id = server.didAccept(from: source) else { continue }
        guard let context = certificates?.accepting, !address.isPath else {
          try add(SocketState(id, SocketChannel(socket)))
          continue
        }
        let line = SocketState(id, SocketChannel(socket, accepting: context))
        line.isFromMemberHost = host.map { memberHosts.contains($0) } ?? false
        try add(line)
      }
    } catch {
      server.didNotAccept(because: "\(error)")
    }
  }

  private func acceptAdminConnections() {
    do throws(SystemError) {
      while let socket = try adminSocket?.accept() {
        guard let id = server.didAccept(from: .dataDirectory) else { continue }
        try add(SocketState(id, SocketChannel(socket)))
      }
    } catch {
      server.didNotAccept(because: "\(error)")
    }
  }

  private func listen(_ isListening: Bool) {
    do throws(SystemError) {
      try loop.update(
        listener.descriptor.number,
        token: Token.listener,
        reading: isListening,
        writing: false
      )
    } catch {
      fail(.system("\(error)"))
    }
  }

  private func connect(_ id: ConnectionID, _ text: String) {
    guard faults?.cut.contains(text) != true else {
      return server.didDisconnect(id, because: "a planned fault cuts it off")
    }
    if let address = SocketAddress(text) { return connect(id, to: address, peer: text) }
    guard let name = HostName(text) else {
      return server.didDisconnect(id, because: "'\(text)' is not an address")
    }
    do throws(SystemError) {
      try resolver.resolve(name, for: id)
      awaitingDNS[id] = text
    } catch {
      server.didDisconnect(id, because: error.reason)
    }
  }

  private func connectResolvedPeers() {
    for (id, answer) in resolver.takeResults() {
      guard let name = awaitingDNS.removeValue(forKey: id) else { continue }
      switch answer {
      case .success(let addresses):
        // One of them may lead nowhere; the next attempt tries again.
        let place = Int(SystemRandom.next() % UInt64(addresses.count))
        connect(id, to: addresses[place], peer: name)
      case .failure(let error):
        server.didDisconnect(id, because: "its name can't be looked up: \(error.reason)")
      }
    }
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
        as: NodeConfiguration.host(of: peer),
        provedBy: isEncrypted ? certificates?.dialing : nil
      )
      try add(SocketState(id, channel, to: address, peer: peer))
      if certificates != nil { memberHosts.insert(address.host) }
    } catch {
      server.didDisconnect(id, because: error.reason)
    }
  }

  private func receive(_ id: ConnectionID, _ byteLimit: Int) {
    guard let line = socketState(id) else {
      if let pipe = pipes[id.token] { receive(id, byteLimit, from: pipe) }
      return
    }
    guard !line.channel.mayBeginHandshake || admitHandshake(line) else {
      return waitingHandshakes.append(id)
    }
    do throws(SystemError) {
      let result = try line.channel.receive(into: &buffer, upTo: byteLimit)
      if let peer = line.channel.takeTLSPeer() {
        server.didSecure(id, PeerCertificate(peer))
        if line.address != nil { server.didConnect(id) }
      }
      // The loop tells of changes alone: where more may lie, it is looked at again.
      switch result {
      case .bytes(let count):
        server.didReceive(buffer.span.extracting(first: count), on: id)
        if line.channel.hasMore || line.hasEnded { server.markReadable(id) }
      case .wouldBlock: if line.channel.hasMore { server.markReadable(id) }
      case .end: server.didDisconnect(id, because: nil)
      }
    } catch {
      guard error.isWithoutTLS, certificates?.acceptsPlain == true, let address = line.address,
        let peer = line.peer
      else { return server.didDisconnect(id, because: error.reason) }
      // The cluster changes over, and that member's turn has not come.
      connect(id, to: address, peer: peer, isEncrypted: false)
    }
  }

  /// Takes a handshake from what this turn has left for such a connection; false if nothing is.
  private func admitHandshake(_ line: SocketState) -> Bool {
    if line.isFromMemberHost {
      handshakesLeft.members -= 1
      return handshakesLeft.members >= 0
    }
    handshakesLeft.others -= 1
    return handshakesLeft.others >= 0
  }

  private func send(_ id: ConnectionID) {
    if let pipe = pipes[id.token] {
      return server.send(on: id) { bytes, offset in
        pipe.write(bytes[offset...], from: .node)
        return bytes.count - offset
      }
    }
    guard let line = socketState(id), !line.isConnecting else { return }
    var failure: SystemError?
    server.send(on: id) { bytes, offset in
      do throws(SystemError) {
        return try line.channel.send(bytes, from: offset)
      } catch {
        failure = error
        return 0
      }
    }
    if let failure { server.didDisconnect(id, because: failure.reason) }
  }
}

extension PeerCertificate {
  /// What the server has to know; nil: the other side has shown no certificate.
  init?(_ peer: TLSPeer) {
    guard let certificate = peer.certificate else { return nil }
    self.init(
      commonName: certificate.commonName,
      canBeMember: peer.mayBeMember,
      hosts: certificate.hosts
    )
  }
}

extension LogLevel {
  init(_ severity: LogSeverity) {
    self =
      switch severity {
      case .info: .info
      case .warning: .warning
      case .error: .error
      }
  }
}
