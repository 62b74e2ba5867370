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
    static let door = UInt64.max - 3
  }

  /// A connection's socket.
  private final class Line {
    let id: ConnectionID
    let channel: Channel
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
      _ channel: Channel,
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
  private var lines: [Line?] = []
  private let names: NameLookUps
  /// Connections that wait for the address of a name, with the name.
  private var nameless: [ConnectionID: String] = [:]
  private let archive: ArchiveKeeper?
  /// nil: no connection is encrypted.
  private var certificates: NodeCertificates?
  private var handshakesLeft = (members: 0, others: 0)
  /// Connections whose handshakes wait for the next turn.
  private var waitingHandshakes: [ConnectionID] = []
  /// Hosts that this node has dialled: members connect from there.
  private var memberHosts: Set<String> = []
  /// The way in for who owns the data directory, whatever users there are; nil: its path is too long for a socket.
  private let door: Socket?
  private var audit: AuditTrail
  /// Connections of clients in this process, by their tokens.
  private var pipes: [UInt64: MemoryPipe] = [:]
  private let nearClients: NearClients
  private let events: NodeEvents
  /// Why the node can't go on.
  private(set) var failure: NodeError?
  /// When the use of the machine is measured again.
  private var nextMeasurement: UInt64 = 0
  /// nil as long as nobody plans any.
  private var faults: PlannedFaults?
  private var buffer = [UInt8](repeating: 0, count: Server.longestRead)

  init(
    _ configuration: NodeConfiguration,
    loop: EventLoop,
    _ nearClients: NearClients,
    _ events: NodeEvents
  ) throws(NodeError) {
    let checked = try configuration.checked()
    certificates = try configuration.certificates()
    self.configuration = configuration
    self.loop = loop
    names = NameLookUps(loop)
    self.nearClients = nearClients
    self.events = events
    faults = configuration.faultFile.map { PlannedFaults(in: $0) }
    (server, storage, disk) = try NodeStart.recover(configuration, checked)
    do throws(SystemError) {
      archive = try configuration.keepsLogFor.map { (duration) throws(SystemError) in
        try ArchiveKeeper(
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
      door = try Self.openDoor(configuration, loop)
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

  private static func openDoor(
    _ configuration: NodeConfiguration,
    _ loop: EventLoop
  ) throws(SystemError) -> Socket? {
    let path = "unix:\(configuration.dataDirectory)/\(NodeConfiguration.doorName)"
    guard let address = SocketAddress(path) else {
      configuration.log?(.warning, "no socket for its owner: the path is too long: \(path)")
      return nil
    }
    let door = try Socket.listening(at: address, isPrivate: true)
    try loop.register(door.descriptor.number, token: Token.door)
    return door
  }

  deinit {
    // While the directory is still locked: a copy of it has only files.
    if door != nil {
      WholeFile.remove("\(configuration.dataDirectory)/\(NodeConfiguration.doorName)")
    }
    nearClients.shut()
    for pipe in pipes.values { pipe.close(at: .node) }
  }

  /// The application's own state machine as this node has it.
  var machine: (any ReplicatedMachine)? { server.replica.state.machine }

  /// What never changes while the process runs.
  private func measureOnce() {
    server.didMeasure(.openFileLimit, UInt64(Process.descriptorLimit))
    server.didMeasure(.startTime, UInt64(Machine.wallClock().seconds))
  }

  func beginStop() { server.beginStop() }

  /// Looks at once whether certificates were exchanged.
  func refreshCertificates() {
    certificates?.look(now: Machine.monotonicNanoseconds(), atOnce: true)
    nextMeasurement = 0
  }

  /// Takes one turn, and answers when the next one is due at the latest; nil ends the node.
  func turn(ready: [Readiness]) -> UInt64? {
    let start = Machine.monotonicNanoseconds()
    if start >= nextMeasurement { measure(now: start) }
    server.beginTurn(now: Instant(nanoseconds: start))
    let (seconds, milliseconds) = Machine.wallClock()
    server.setWallTime(Int64(seconds) * 1000 + Int64(milliseconds))
    // Before a leader tells it, this node knows the cluster's time only as it was when the last entry came.
    if let archive, server.replica.leader != .zero {
      archive.note(server.clusterTime, at: seconds * 1000 + milliseconds, now: start)
    }
    if faults != nil { applyFaults(now: start) }
    handshakesLeft = (Self.handshakeLimit, Self.handshakeLimit)
    for id in waitingHandshakes { server.isReadable(id) }
    waitingHandshakes.removeAll(keepingCapacity: true)
    for place in ready { take(place) }
    if !nameless.isEmpty { connectToNames() }
    takeNearClients()
    while failure == nil, let step = server.next() { perform(step) }
    audit.flush()
    let next = server.endTurn(nanoseconds: Machine.monotonicNanoseconds() - start)
    guard let next, failure == nil else { return nil }
    guard waitingHandshakes.isEmpty else { return start }
    return min(next.nanoseconds, faults?.nextMoment ?? .max)
  }

  /// Ends the connections to members that are cut off, and begins the writes that were late enough.
  private func applyFaults(now: UInt64) {
    if faults?.look(now: now) == true {
      for line in lines.compactMap(\.self) {
        guard let peer = line.peer, faults?.cut.contains(peer) == true else { continue }
        server.didEnd(line.id, because: "a planned fault cuts it off")
      }
    }
    for work in faults?.takeDue(now: now) ?? [] { storage.perform(work) }
  }

  /// Tells the server what it can't know of the machine; once a second, since that takes some system calls.
  private func measure(now: UInt64) {
    nextMeasurement = now + 1_000_000_000
    server.didMeasure(.processorNanoseconds, Measurements.processorNanoseconds)
    if certificates != nil { measureCertificates(now: now) }
    let told: [(StatusField, UInt64?)] = [
      (.residentBytes, Measurements.residentByteCount),
      (.openFiles, Measurements.openFileCount),
      (.diskFreeBytes, Measurements.freeByteCount(at: configuration.dataDirectory)),
    ]
    for (field, value) in told { if let value { server.didMeasure(field, value) } }
  }

  private func measureCertificates(now: UInt64) {
    certificates?.look(now: now)
    server.didMeasure(.certificateExpiry, UInt64(max(0, certificates?.end ?? 0)))
    server.didMeasure(.certificateFault, certificates?.fault == nil ? 0 : 1)
  }

  private func take(_ place: Readiness) {
    switch place.token {
    case Token.listener: acceptAll()
    case Token.door: acceptOwners()
    // What the disk has done is asked for when the server wants to know it.
    case Token.disk: disk.clearNotification()
    default:
      let id = ConnectionID(token: place.token)
      guard let line = line(id) else { return }
      if line.isConnecting, let address = line.address {
        line.isConnecting = false
        if let error = line.channel.connectionError(to: address) {
          return server.didEnd(id, because: error.reason)
        }
        begin(line)
      }
      if place.isBroken { line.hasEnded = true }
      if place.canRead || place.isBroken { server.isReadable(id) }
      if place.canWrite { server.isWritable(id) }
    }
  }

  /// A connection that this node has made is there; if it is to be encrypted, the server is told once that is agreed on.
  private func begin(_ line: Line) {
    guard line.channel.needsHandshake else { return server.didConnect(line.id) }
    do throws(SystemError) {
      _ = try line.channel.send([], from: 0)
    } catch {
      server.didEnd(line.id, because: error.reason)
    }
  }

  private func perform(_ step: Step) {
    switch step {
    case .receive(let id, let byteLimit): receive(id, byteLimit)
    case .send(let id): send(id)
    case .connect(let id, let text): connect(id, text)
    case .close(let id):
      nameless[id] = nil
      if line(id) != nil { lines[id.slot] = nil }
      pipes.removeValue(forKey: id.token)?.close(at: .node)
    case .inspect(let id):
      let unread = pipes[id.token]?.unreadByteCount(from: .node)
      guard let count = line(id)?.channel.unacknowledgedByteCount ?? unread else { break }
      server.didInspect(id, unacknowledgedByteCount: count)
    case .listen(let isListening): listen(isListening)
    case .store(let work):
      let isHeld = faults?.hold(work, now: Machine.monotonicNanoseconds()) ?? false
      if !isHeld { storage.perform(work) }
    case .lookAtDisk: lookAtDisk()
    case .log(let line): configuration.log?(LogLevel(line.severity), line.text)
    case .audit(let entry):
      audit.add(entry.members, from: line(entry.connection)?.channel.peerHost)
    case .notify(let notice): events.send(NodeEvent(notice))
    case .endOutdated(let reason): failure = .outdated(reason)
    case .returnMemory: Memory.returnWhatIsFree()
    case .yield: Thread.yield()
    }
  }

  /// Ends the node if the disk has failed: nobody knows what is stored, so nothing more may leave.
  ///
  /// A new start reads what is there.
  private func lookAtDisk() {
    do throws(StorageFailure) {
      server.didWork(try storage.takeResults())
    } catch {
      fail(.disk("\(error)"))
    }
  }

  private func fail(_ error: NodeError) {
    configuration.log?(.error, "\(error)")
    failure = error
  }

  // MARK: Clients in this process

  private func takeNearClients() {
    guard let opened = nearClients.takeOpened() else { return }
    for pipe in opened {
      guard let id = server.didAccept(from: .thisProcess) else {
        pipe.close(at: .node)
        continue
      }
      pipes[id.token] = pipe
    }
    for token in pipes.keys.sorted() where pipes[token]?.hasNews(at: .node) == true {
      server.isReadable(ConnectionID(token: token))
    }
  }

  private func receive(_ id: ConnectionID, _ byteLimit: Int, from pipe: MemoryPipe) {
    let (bytes, isEnded) = pipe.read(upTo: byteLimit, at: .node)
    if !bytes.isEmpty { server.didReceive(bytes.span, on: id) }
    if isEnded {
      server.didEnd(id, because: nil)
    } else if pipe.hasNews(at: .node) {
      server.isReadable(id)
    }
  }

  // MARK: Sockets

  private func line(_ id: ConnectionID) -> Line? {
    guard id.slot < lines.count, let line = lines[id.slot], line.id == id else { return nil }
    return line
  }

  private func add(_ line: Line) throws(SystemError) {
    while lines.count <= line.id.slot { lines.append(nil) }
    lines[line.id.slot] = line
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
          try add(Line(id, Channel(socket)))
          continue
        }
        let line = Line(id, Channel(socket, accepting: context))
        line.isFromMemberHost = host.map { memberHosts.contains($0) } ?? false
        try add(line)
      }
    } catch {
      server.didNotAccept(because: "\(error)")
    }
  }

  private func acceptOwners() {
    do throws(SystemError) {
      while let socket = try door?.accept() {
        guard let id = server.didAccept(from: .dataDirectory) else { continue }
        try add(Line(id, Channel(socket)))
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
      return server.didEnd(id, because: "a planned fault cuts it off")
    }
    if let address = SocketAddress(text) { return connect(id, to: address, peer: text) }
    guard let name = HostName(text) else {
      return server.didEnd(id, because: "'\(text)' is not an address")
    }
    do throws(SystemError) {
      try names.begin(name, for: id)
      nameless[id] = text
    } catch {
      server.didEnd(id, because: error.reason)
    }
  }

  private func connectToNames() {
    for (id, answer) in names.takeAnswers() {
      guard let name = nameless.removeValue(forKey: id) else { continue }
      switch answer {
      case .success(let addresses):
        // One of them may lead nowhere; the next attempt tries again.
        let place = Int(Machine.randomBits() % UInt64(addresses.count))
        connect(id, to: addresses[place], peer: name)
      case .failure(let error):
        server.didEnd(id, because: "its name can't be looked up: \(error.reason)")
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
      let channel = try Channel.connecting(
        to: address,
        as: NodeConfiguration.host(of: peer),
        provedBy: isEncrypted ? certificates?.dialling : nil
      )
      try add(Line(id, channel, to: address, peer: peer))
      if certificates != nil { memberHosts.insert(address.host) }
    } catch {
      server.didEnd(id, because: error.reason)
    }
  }

  private func receive(_ id: ConnectionID, _ byteLimit: Int) {
    guard let line = line(id) else {
      if let pipe = pipes[id.token] { receive(id, byteLimit, from: pipe) }
      return
    }
    guard !line.channel.mayBeginHandshake || mayShakeHands(line) else {
      return waitingHandshakes.append(id)
    }
    do throws(SystemError) {
      let result = try line.channel.receive(into: &buffer, upTo: byteLimit)
      if let peer = line.channel.takeSecurity() {
        server.didSecure(id, PeerCertificate(peer))
        if line.address != nil { server.didConnect(id) }
      }
      // The loop tells of changes alone: where more may lie, it is looked at again.
      switch result {
      case .bytes(let count):
        server.didReceive(buffer.span.extracting(first: count), on: id)
        if line.channel.hasMore || line.hasEnded { server.isReadable(id) }
      case .nothing: if line.channel.hasMore { server.isReadable(id) }
      case .end: server.didEnd(id, because: nil)
      }
    } catch {
      guard error.isWithoutTLS, certificates?.acceptsPlain == true, let address = line.address,
        let peer = line.peer
      else { return server.didEnd(id, because: error.reason) }
      // The cluster changes over, and that member's turn has not come.
      connect(id, to: address, peer: peer, isEncrypted: false)
    }
  }

  /// Takes a handshake from what this turn has left for such a connection; false if nothing is.
  private func mayShakeHands(_ line: Line) -> Bool {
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
    guard let line = line(id), !line.isConnecting else { return }
    var failure: SystemError?
    server.send(on: id) { bytes, offset in
      do throws(SystemError) {
        return try line.channel.send(bytes, from: offset)
      } catch {
        failure = error
        return 0
      }
    }
    if let failure { server.didEnd(id, because: failure.reason) }
  }
}

extension PeerCertificate {
  /// What the server has to know; nil: the other side has shown no certificate.
  init?(_ peer: TLSPeer) {
    guard let certificate = peer.certificate else { return nil }
    self.init(
      commonName: certificate.commonName,
      mayBeMember: peer.mayBeMember,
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
