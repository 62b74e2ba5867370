import RoostBase
import RoostClientCore
import RoostPlatform
import RoostWire

/// The client's loop: performs what the ``ClientMachine`` asks, and wakes the callers that wait.
actor ClientEngine: LoopDriver {
  private struct Link {
    let stream: ByteStream
    let address: SocketAddress
    let endpoint: Int
    var isConnecting = true
  }

  /// How a call ended, and how often it was sent.
  struct CallCompletion {
    let result: CallResult
    let sendCount: Int
  }

  private nonisolated let loop: EventLoop
  private var machine: ClientMachine
  private var links: [LinkID: Link] = [:]
  /// Nodes in this process, instead of sockets.
  private let inProcessNodes: (any InProcessNodes)?
  private var pipes: [LinkID: (pipe: MemoryPipe, endpoint: Int)] = [:]
  private var waiting: [CallID: CheckedContinuation<CallCompletion, Never>] = [:]
  /// What the machine has asked for in this turn; performed at its end, so that a turn makes one write a connection.
  private var effects = ClientEffects()
  private var scratch = [UInt8](repeating: 0, count: 1 << 16)
  private var readers = NoticeDispatcher()
  private let names: [String]
  private var addressBook: AddressBook
  private let lookUp: HostResolver
  /// nil: connections are not encrypted.
  private var certificates: TLSCertificates?
  private let onEvent: (@Sendable (ClientHooks.Event) -> Void)?
  private var tokenFile: TokenFile?
  /// The session that the application was told of last.
  private var lastReportedSession: UInt64?
  private var isClosed = false

  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: the loop lives as long as this actor, which holds it.
    unsafe loop.asUnownedSerialExecutor()
  }

  init(
    names: [String],
    _ endpoints: [AddressBook.Endpoint],
    _ settings: ClientSettings,
    event: (@Sendable (ClientHooks.Event) -> Void)? = nil,
    lookUp: @escaping HostResolver = HostName.lookUp,
    inProcessNodes: (any InProcessNodes)? = nil,
    certificates: TLSCertificates? = nil,
    tokenFile: String? = nil
  ) throws(SystemError) {
    loop = try EventLoop()
    self.certificates = certificates
    self.inProcessNodes = inProcessNodes
    self.names = names
    addressBook = AddressBook(endpoints)
    self.lookUp = lookUp
    onEvent = event
    self.tokenFile = tokenFile.map { TokenFile($0) }
    machine = ClientMachine(
      endpoints: names,
      settings: settings,
      random: SplitMix64(seed: SystemRandom.next())
    )
  }

  nonisolated func start() throws(SystemError) {
    try loop.start(named: "roost-client", driving: self)
  }

  /// Ends the loop; for when nobody can call any more.
  nonisolated func stop() { loop.stop() }

  /// Makes one call and waits for its answer, so long at most; the end of the calling task ends it.
  func call(_ kind: CallKind, within timeout: Duration?) async -> CallCompletion {
    guard !isClosed else { return CallCompletion(result: .failed(.closed), sendCount: 0) }
    let now = self.now
    refreshToken(now: now)
    let deadline = timeout.map { now.advanced(by: $0) } ?? .distantFuture
    let id = machine.call(kind, deadline: deadline, now: now, into: &effects)
    return await withTaskCancellationHandler {
      // The result comes at the end of this turn at the earliest.
      await withCheckedContinuation { waiting[id] = $0 }
    } onCancel: {
      Task { await self.cancel(id) }
    }
  }

  private func refreshToken(now: Instant) {
    if let token = tokenFile?.next(now: now) { machine.authenticate(token, into: &effects) }
  }

  private func cancel(_ id: CallID) { machine.cancel(id, now: self.now, into: &effects) }

  /// Answers every call that still waits, and closes every connection.
  func close() {
    guard !isClosed else { return }
    isClosed = true
    machine.close(now: self.now, into: &effects)
    perform()
    readers.finishAll()
    loop.stop()
  }

  /// Waits until the client is closed, or the waiting task is cancelled.
  func waitForClose() async {
    guard !isClosed, !Task.isCancelled else { return }
    let place = readers.nextWaiterID()
    await withTaskCancellationHandler {
      await withCheckedContinuation { readers.waitForClose(at: place, $0) }
    } onCancel: {
      Task { await self.stopWaiting(at: place) }
    }
  }

  // MARK: What is told without being asked

  /// The machine's session.
  var session: UInt64? { machine.openSession?.rawValue }

  /// Until when a grant is surely held, on this machine's monotonic clock.
  func validityDeadline(_ token: UInt64) -> UInt64? {
    machine.holds(token) ? machine.validityDeadline?.nanoseconds : nil
  }

  /// Waits until a grant is lost; nil if the waiting task or the client ends first.
  func loss(of token: UInt64) async -> ClientNotice.Loss? {
    guard !isClosed, !Task.isCancelled else { return nil }
    guard machine.holds(token) else { return readers.knownLoss(of: token) }
    let place = readers.nextWaiterID()
    return await withTaskCancellationHandler {
      await withCheckedContinuation { readers.waitForLoss(of: token, at: place, $0) }
    } onCancel: {
      Task { await self.stopWaiting(at: place) }
    }
  }

  func keepAlive(_ lease: UInt64, ttl: Duration) {
    guard !isClosed else { return }
    machine.keepLeaseAlive(lease, ttl: ttl, now: self.now, into: &effects)
    readers.trackLease(lease)
  }

  func stopKeepAlive(_ lease: UInt64) {
    machine.stopLeaseKeepAlive(lease)
    readers.untrackLease(lease)
  }

  /// Waits for the end of a kept lease; false if it is not kept, or the waiting task or the client ends first.
  func waitForExpiration(ofLease lease: UInt64) async -> Bool {
    guard !isClosed, !Task.isCancelled else { return false }
    if let hasEnded = readers.hasEnded(lease) { return hasEnded }
    let place = readers.nextWaiterID()
    return await withTaskCancellationHandler {
      await withCheckedContinuation { readers.waitForEnd(of: lease, at: place, $0) }
    } onCancel: {
      Task { await self.stopWaiting(at: place) }
    }
  }

  private func stopWaiting(at place: UInt64) { readers.stopWaiting(at: place) }

  func watch(_ wanted: WatchRequest) -> WatchID? {
    guard !isClosed else { return nil }
    let id = machine.watch(wanted, now: self.now, into: &effects)
    readers.open(id)
    return id
  }

  func cancelWatch(_ id: WatchID) {
    guard !isClosed else { return }
    readers.close(id)
    machine.cancelWatch(id, now: self.now, into: &effects)
  }

  /// The next news of a watch; nil if the reading task or the client ends first.
  func nextUpdate(of id: WatchID) async -> ClientWatchUpdate? {
    guard !Task.isCancelled else { return nil }
    let news: ClientWatchUpdate?
    if readers.hasUpdate(of: id) || isClosed {
      news = readers.takeUpdate(of: id)
    } else {
      news = await withTaskCancellationHandler {
        await withCheckedContinuation { readers.wait(for: id, $0) }
      } onCancel: {
        Task { await self.stopReading(id) }
      }
    }
    if case .changes(let changes, _, _) = news {
      let byteCount = changes.reduce(0) { $0 + $1.byteCount }
      machine.didRead(byteCount, of: id, now: self.now, into: &effects)
    }
    return news
  }

  private func stopReading(_ id: WatchID) { readers.stopReading(id) }

  // MARK: The loop's side

  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn(ready) }
  }

  /// The moment on the clock of whoever answers.
  private var now: Instant {
    Instant(nanoseconds: inProcessNodes?.now ?? SystemClock.monotonicNanoseconds())
  }

  private func runTurn(_ ready: [Readiness]) -> UInt64? {
    for place in ready { handle(place) }
    readPipes()
    let now = self.now
    refreshToken(now: now)
    if now >= machine.nextDeadline { machine.tick(now: now, into: &effects) }
    perform()
    guard inProcessNodes != nil, machine.nextDeadline != .distantFuture else {
      return machine.nextDeadline.nanoseconds
    }
    // The loop sleeps by this machine's clock.
    return SystemClock.monotonicNanoseconds() + machine.nextDeadline.nanoseconds(since: self.now)
  }

  /// Takes a turn at once; for tests that move the clock.
  func catchUp() { _ = runTurn([]) }

  private func readPipes() {
    for id in pipes.keys.sorted(by: { $0.rawValue < $1.rawValue }) {
      guard let (bytes, isEnded) = pipes[id]?.pipe.read(at: .client) else { continue }
      if !bytes.isEmpty { machine.didReceive(bytes.span, on: id, now: self.now, into: &effects) }
      if isEnded { disconnect(id, because: "it closed the connection") }
    }
  }

  private func handle(_ place: Readiness) {
    let id = LinkID(place.token)
    guard let link = links[id] else { return }
    if link.isConnecting {
      if let error = link.stream.connectionError(to: link.address) {
        return disconnect(id, because: error.reason.lowercasedFirst)
      }
      links[id]?.isConnecting = false
      onEvent?(.connected(names[link.endpoint]))
      machine.didConnect(id, now: self.now, into: &effects)
    } else {
      if place.canWrite { flush(id) }
      if place.canRead || place.isBroken { read(id, from: link.stream) }
    }
  }

  private func read(_ id: LinkID, from stream: ByteStream) {
    do throws(SystemError) {
      switch try stream.receive(into: &scratch) {
      // What waits for the end of a handshake can leave now.
      case .wouldBlock: if stream.pendingByteCount > 0 { flush(id) }
      case .end: disconnect(id, because: "it closed the connection")
      case .bytes(let count):
        let bytes = scratch
        machine.didReceive(
          bytes.span.extracting(first: count),
          on: id,
          now: self.now,
          into: &effects
        )
      }
    } catch {
      disconnect(id, because: error.reason.lowercasedFirst)
    }
  }

  private func disconnect(_ id: LinkID, because reason: String) {
    if let (_, endpoint) = pipes.removeValue(forKey: id) {
      return fail(id, endpoint, because: reason)
    }
    guard let link = links.removeValue(forKey: id) else { return }
    addressBook.didFail(link.address, of: link.endpoint)
    onEvent?(.disconnected(names[link.endpoint], reason: reason))
    machine.didDisconnect(id, because: reason, now: self.now, into: &effects)
  }

  /// The machine waits for that link no longer.
  private func close(_ id: LinkID) {
    pipes.removeValue(forKey: id)?.pipe.close(at: .client)
    addressBook.removeWaiter(id)
    guard let link = links.removeValue(forKey: id) else { return }
    addressBook.didFail(link.address, of: link.endpoint)
    let failure = isClosed ? "the client is closed" : machine.reports[link.endpoint].failure
    onEvent?(.disconnected(names[link.endpoint], reason: failure ?? "it is not needed any more"))
  }

  /// Does what the machine asks, until it asks for nothing more.
  private func perform() {
    while !effects.isEmpty {
      let asked = effects
      effects = ClientEffects()
      for link in asked.closes { close(link) }
      for connect in asked.connects { self.connect(connect.link, connect.endpoint) }
      for send in asked.sends {
        if let (pipe, _) = pipes[send.link] {
          pipe.write(send.bytes, from: .client)
          continue
        }
        links[send.link]?.stream.append { $0 += send.bytes }
        flush(send.link)
      }
      for answer in asked.results {
        let end = CallCompletion(result: answer.result, sendCount: answer.sendCount)
        waiting.removeValue(forKey: answer.call)?.resume(returning: end)
      }
      for notice in asked.notices { handleNotice(notice) }
    }
    guard let onEvent, let session = machine.openSession?.rawValue, session != lastReportedSession
    else {
      return
    }
    lastReportedSession = session
    onEvent(.sessionOpened(session))
  }

  private func handleNotice(_ notice: ClientNotice) {
    readers.dispatch(notice)
    switch notice {
    case .lockLost(let token, let loss): onEvent?(.lockLost(token: token, LockLoss(loss)))
    case .sessionEnded(let session): onEvent?(.sessionEnded(session.rawValue))
    case .leaseEnded, .watch: break
    }
  }

  private func connect(_ id: LinkID, _ endpoint: Int) {
    if let inProcessNodes {
      guard let pipe = inProcessNodes.open(endpoint, wakingClientBy: { [loop] in loop.wakeUp() })
      else {
        return fail(id, endpoint, because: "it does not run")
      }
      pipes[id] = (pipe, endpoint)
      onEvent?(.connected(names[endpoint]))
      return machine.didConnect(id, now: self.now, into: &effects)
    }
    switch addressBook.address(of: endpoint, for: id) {
    case .connect(let address): open(id, endpoint, address)
    case .lookUp(let name): startLookUp(of: name, endpoint)
    case .wait: break
    }
  }

  private func open(_ id: LinkID, _ endpoint: Int, _ address: SocketAddress) {
    do throws(SystemError) {
      // Its owner may have exchanged the files since the last one; what can't be used leaves the old ones in force.
      _ = try? certificates?.refresh()
      let channel = try SocketChannel.connecting(
        to: address,
        as: HostName(names[endpoint])?.host,
        provedBy: certificates?.dialing
      )
      let stream = try ByteStream(
        adopting: channel,
        token: id.rawValue,
        isConnecting: true,
        on: loop
      )
      links[id] = Link(stream: stream, address: address, endpoint: endpoint)
    } catch {
      fail(id, endpoint, because: error.reason.lowercasedFirst)
      addressBook.didFail(address, of: endpoint)
    }
  }

  /// A link came to nothing before there was a connection.
  private func fail(_ id: LinkID, _ endpoint: Int, because reason: String) {
    onEvent?(.disconnected(names[endpoint], reason: reason))
    machine.didDisconnect(id, because: reason, now: self.now, into: &effects)
  }

  private func startLookUp(of name: HostName, _ endpoint: Int) {
    let lookUp = lookUp
    do throws(SystemError) {
      try Thread.start(named: "roost-lookup") {
        let found = Result { () throws(HostName.LookupError) in try lookUp(name) }
        Task { await self.didLookUp(endpoint, found) }
      }
    } catch {
      didLookUp(endpoint, .failure(HostName.LookupError(reason: "\(error)")))
    }
  }

  private func didLookUp(
    _ endpoint: Int,
    _ found: Result<[SocketAddress], HostName.LookupError>
  ) {
    let addresses = (try? found.get()) ?? []
    let links = addressBook.didLookUp(endpoint, addresses)
    guard !isClosed else { return }
    for link in links {
      if let address = addresses.first {
        open(link, endpoint, address)
      } else if case .failure(let error) = found {
        fail(link, endpoint, because: "its name can't be looked up: \(error.reason)")
      }
    }
  }

  private func flush(_ id: LinkID) {
    guard let link = links[id], !link.isConnecting else { return }
    do throws(SystemError) {
      try link.stream.flush(on: loop, readingUpTo: .max)
    } catch {
      disconnect(id, because: error.reason.lowercasedFirst)
    }
  }
}

extension String {
  /// The system's sentence as it reads inside another one.
  fileprivate var lowercasedFirst: String { prefix(1).lowercased() + dropFirst() }
}
