import RoostBase
import RoostClientCore
import RoostPlatform
import RoostValues
import RoostWire
import Synchronization

/// The event loop driver that performs I/O for a `ClientMachine` and resumes waiting callers.
actor ClientEngine: LoopDriver {
  private struct Link {
    let stream: ByteStream
    let address: SocketAddress
    let endpoint: Int
    var isConnecting = true
  }

  /// The result of a call, the number of times it was sent, and the index of its last endpoint.
  struct CallCompletion {
    static let closed = CallCompletion(result: .failed(.closed))

    let result: CallResult
    var sendCount = 0
    var endpoint: Int?
  }

  /// The client's own event loop, or `nil` if it runs on `host`.
  private nonisolated let loop: EventLoop?
  private nonisolated let host: (any ClientHost)?
  private nonisolated let executor: any SerialExecutor
  nonisolated let supervisor: any Supervisor
  private var machine: ClientMachine
  private var links: [LinkID: Link] = [:]
  /// The nodes to reach through memory pipes, or `nil` to use sockets.
  private let inProcessNodes: (any InProcessNodes)?
  private var pipes: [LinkID: (pipe: MemoryPipe, endpoint: Int)] = [:]
  private var continuations: [CallID: CheckedContinuation<CallCompletion, Never>] = [:]
  /// The effects produced during the current event loop turn.
  ///
  /// They are performed at the end of the turn so that writes to each connection are batched.
  private var effects = ClientEffects()
  private var readBuffer = [UInt8](repeating: 0, count: 1 << 16)
  private(set) var dispatcher = NoticeDispatcher()
  private let names: [String]
  private let destinations: [Destination]
  private let resolver: Resolver
  /// The connections that are waiting for an address.
  private var lookups: [LinkID: (lookup: Resolver.Lookup, endpoint: Int)] = [:]
  /// The TLS certificates, or `nil` for plaintext connections.
  private var certificates: TLSCertificates?
  private let onEvent: (@Sendable (ClientHooks.Event) -> Void)?
  private var tokenFile: TokenFile?
  /// The session most recently reported to `onEvent`.
  private var lastReportedSession: UInt64?
  private var isClosed = false
  /// Whether the client has started or finished closing.
  private var isClosing = false

  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: This actor retains the executor, so it stays valid for the actor's lifetime.
    unsafe executor.asUnownedSerialExecutor()
  }

  init(
    names: [String],
    _ destinations: [Destination],
    _ settings: ClientSettings,
    event: (@Sendable (ClientHooks.Event) -> Void)? = nil,
    resolver: Resolver = .shared,
    inProcessNodes: (any InProcessNodes)? = nil,
    certificates: TLSCertificates? = nil,
    tokenFile: String? = nil
  ) throws(SystemError) {
    if let host = inProcessNodes as? any ClientHost {
      self.host = host
      loop = nil
      executor = host.executor
      supervisor = host.supervisor
    } else {
      let loop = try EventLoop()
      host = nil
      self.loop = loop
      executor = loop
      supervisor = try SystemSupervisor.shared()
    }
    self.certificates = certificates
    self.inProcessNodes = inProcessNodes
    self.names = names
    self.destinations = destinations
    self.resolver = resolver
    onEvent = event
    self.tokenFile = tokenFile.map { TokenFile($0) }
    var machine = ClientMachine(
      endpoints: names,
      settings: settings,
      random: SplitMix64(seed: SystemRandom.next())
    )
    // No connection is open yet, so this has no effects.
    var effects = ClientEffects()
    machine.authenticate(host?.token ?? [], into: &effects)
    self.machine = machine
  }

  // Unlike a socket, a pipe doesn't close by itself, because the node retains it too.
  deinit { if host == nil { for (pipe, _) in pipes.values { pipe.close(at: .client) } } }

  nonisolated func start() throws(SystemError) {
    host?.start(driving: self)
    try loop?.start(named: "roost-client", driving: self)
  }

  /// Stops the event loop once no more calls can be made.
  nonisolated func stop() {
    host?.stop()
    loop?.stop()
  }

  /// Submits a call and waits until it completes, times out, or is canceled.
  func call(_ kind: CallKind, within timeout: Duration?) async -> CallCompletion {
    let now = self.now
    let deadline = timeout.map { now.advanced(by: max($0, .zero)) } ?? .distantFuture
    let completion = await attempt(kind, until: deadline, now: now)
    guard case .failed(let failure) = completion.result, failure.reason == .sessionEnded,
      !failure.mayHaveExecuted, !isClosing
    else { return completion }
    // The session expired, for example while the process was suspended. The request wasn't
    // executed, so it is safe to retry in a new session.
    return await attempt(kind, until: deadline, now: self.now)
  }

  private func attempt(
    _ kind: CallKind,
    until deadline: Instant,
    now: Instant
  ) async -> CallCompletion {
    guard !isClosed, !(isClosing && Self.takesWork(kind)) else { return .closed }
    guard !Task.isCancelled else {
      return CallCompletion(result: .failed(.init(reason: .cancelled, mayHaveExecuted: false)))
    }
    refreshToken(now: now)
    let id = machine.call(kind, deadline: deadline, now: now, into: &effects)
    return await withTaskCancellationHandler {
      // Results are delivered at the end of a turn, so the continuation is registered in time.
      await withCheckedContinuation { continuation in
        // A task with an executor preference yields on its way here, so `close()` may have run.
        guard !isClosed else { return continuation.resume(returning: .closed) }
        continuations[id] = continuation
      }
    } onCancel: {
      supervisor.start { await self.cancel(id) }
    }
  }

  private func refreshToken(now: Instant) {
    if let token = tokenFile?.reloadIfDue(now: now) { machine.authenticate(token, into: &effects) }
  }

  private func cancel(_ id: CallID) { machine.cancel(id, now: self.now, into: &effects) }

  /// Returns whether a call starts new work, unlike a lock that a running closure needs.
  private static func takesWork(_ kind: CallKind) -> Bool {
    guard case .command(.acquire(let acquire)) = kind else { return false }
    return acquire.parent == 0 || acquire.isClaim
  }

  /// Fails the pending and future calls that would start new work.
  func stopTakingWork() {
    guard !isClosed else { return }
    isClosing = true
    machine.closeCalls(where: Self.takesWork, now: self.now, into: &effects)
  }

  /// Resumes the tasks waiting in `waitForLoss(of:)` before closing the session frees their locks.
  func cancelLossWaiters() { dispatcher.cancelLossWaiters() }

  var endpointReports: [EndpointReport] { machine.reports }

  /// Fails all pending calls and closes all connections.
  func close() {
    guard !isClosed else { return }
    isClosing = true
    isClosed = true
    machine.close(now: self.now, into: &effects)
    performEffects()
    dispatcher.finishAll()
    stop()
  }

  /// Reports the session and its locks as lost, and then closes the client.
  func abort() {
    machine.abandonSession(now: self.now, into: &effects)
    close()
  }

  /// Reports the locks as lost because they can't be renewed, and then closes the client.
  func closeAfterRemoval() {
    machine.dropAllGrants(.nodeRemoved, into: &effects)
    close()
  }

  // MARK: Notifications

  /// The current session ID, or `nil` if no session is open.
  var session: UInt64? { machine.openSession?.rawValue }

  /// Returns the monotonic time until which a grant is known to be valid, or `nil` if it isn't
  /// held.
  func validityDeadline(_ token: UInt64) -> UInt64? {
    machine.holds(token) ? machine.validityDeadline?.nanoseconds : nil
  }

  /// Returns the reason that a grant can no longer be relied on, or `nil` if it is held.
  func currentLoss(of token: UInt64) -> ClientNotice.Loss? {
    if machine.holds(token) { return nil }
    return dispatcher.knownLoss(of: token) ?? .sessionEnded
  }

  /// Arranges for the loss of a grant to interrupt a closure, or returns the loss if it is known.
  func interrupt(_ closure: GuardedClosure, onLossOf grant: Grant) -> ClientNotice.Loss? {
    if let loss = currentLoss(of: grant.token.rawValue) { return loss }
    let end = dispatcher.end(ofGrant: grant.token.rawValue)
    end.event.addHandler { [weak closure] in
      guard let loss = end.loss.withLock({ $0 }) else { return }
      closure?.interrupt(with: RoostError.lockLost(LockLoss(loss)))
    }
    return nil
  }

  /// Waits until a grant is lost and returns the reason.
  ///
  /// Returns `nil` if the grant is released, the task is canceled, or the client is
  /// closed.
  func waitForLoss(of token: UInt64) async -> ClientNotice.Loss? {
    guard !isClosed, !Task.isCancelled else { return nil }
    guard machine.holds(token) else {
      // The loss may have been detected earlier in this turn and not dispatched yet.
      for case .lockLost(token, let loss) in effects.notices { return loss }
      return dispatcher.knownLoss(of: token)
    }
    let end = dispatcher.end(ofGrant: token)
    await end.event.wait()
    return end.loss.withLock { $0 }
  }

  /// Resumes the tasks waiting in `waitForLoss(of:)` after a grant is released.
  ///
  /// Does nothing if the grant is still held.
  func didRelease(_ token: UInt64) {
    guard !machine.holds(token) else { return }
    // If a loss notice is pending, let it resume the waiters with the reason.
    for case .lockLost(token, _) in effects.notices { return }
    dispatcher.endGrant(token)
  }

  /// Renews a lease until it expires or is revoked, and returns `true`.
  ///
  /// Returns `false` if the task is canceled or the client is closed.
  func keepAlive(_ lease: UInt64, ttl: Duration) async -> Bool {
    guard !isClosed, !Task.isCancelled else { return false }
    machine.keepLeaseAlive(lease, ttl: ttl, now: self.now, into: &effects)
    await dispatcher.addWaiter(forLease: lease).wait()
    if dispatcher.removeWaiter(forLease: lease) { machine.stopLeaseKeepAlive(lease) }
    return !isClosed && !Task.isCancelled
  }

  func watch(_ request: WatchRequest) -> WatchID? {
    guard !isClosed else { return nil }
    let id = machine.watch(request, now: self.now, into: &effects)
    dispatcher.open(id)
    return id
  }

  func cancelWatch(_ id: WatchID) {
    guard !isClosed else { return }
    dispatcher.close(id)
    machine.cancelWatch(id, now: self.now, into: &effects)
  }

  /// Returns a watch's next update, or `nil` if the task is canceled or the client is closed.
  func nextUpdate(of id: WatchID) async -> ClientWatchUpdate? {
    while !Task.isCancelled, let change = dispatcher.nextChange(of: id) { await change.wait() }
    guard !Task.isCancelled, let update = dispatcher.takeUpdate(of: id) else { return nil }
    if case .changes(let changes, _, _) = update {
      let byteCount = changes.reduce(0) { $0 + $1.byteCount }
      machine.didRead(byteCount, of: id, now: self.now, into: &effects)
    }
    return update
  }

  // MARK: Event loop

  nonisolated func turn(ready: [Readiness]) -> UInt64? {
    assumeIsolated { $0.runTurn(ready) }
  }

  /// The current time, read from the in-process nodes' clock if there is one.
  private var now: Instant {
    Instant(nanoseconds: inProcessNodes?.now ?? SystemClock.monotonicNanoseconds())
  }

  private func runTurn(_ ready: [Readiness]) -> UInt64? {
    for readiness in ready { handle(readiness) }
    readPipes()
    openResolvedLinks()
    let now = self.now
    refreshToken(now: now)
    if now >= machine.nextDeadline { machine.tick(now: now, into: &effects) }
    performEffects()
    return lookups.values.reduce(machine.nextDeadline.nanoseconds) { min($0, $1.lookup.deadline) }
  }

  private func readPipes() {
    for id in pipes.keys.sorted(by: { $0.rawValue < $1.rawValue }) {
      guard let (bytes, isAtEOF) = pipes[id]?.pipe.read(at: .client) else { continue }
      if !bytes.isEmpty { machine.didReceive(bytes.span, on: id, now: self.now, into: &effects) }
      if isAtEOF { disconnect(id, because: "connection closed by server") }
    }
  }

  private func handle(_ readiness: Readiness) {
    let id = LinkID(readiness.token)
    guard let link = links[id] else { return }
    if link.isConnecting {
      if let error = link.stream.connectionError(to: link.address) {
        return disconnect(id, because: error.reason.lowercasedFirst)
      }
      links[id]?.isConnecting = false
      onEvent?(.connected(names[link.endpoint]))
      machine.didConnect(id, now: self.now, into: &effects)
    } else {
      if readiness.canWrite { flush(id) }
      if readiness.canRead || readiness.isBroken { read(id, from: link.stream) }
    }
  }

  private func read(_ id: LinkID, from stream: ByteStream) {
    do throws(SystemError) {
      switch try stream.receive(into: &readBuffer) {
      // The read may have completed a TLS handshake, so flush any buffered output.
      case .wouldBlock: if stream.pendingByteCount > 0 { flush(id) }
      case .endOfStream: disconnect(id, because: "connection closed by server")
      case .bytes(let count):
        let bytes = readBuffer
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
    didFail(link.address, of: link.endpoint)
    fail(id, link.endpoint, because: reason)
  }

  /// Closes a connection at the state machine's request.
  private func close(_ id: LinkID) {
    pipes.removeValue(forKey: id)?.pipe.close(at: .client)
    lookups[id] = nil
    guard let link = links.removeValue(forKey: id) else { return }
    if !isClosed { didFail(link.address, of: link.endpoint) }
    let failure = isClosed ? "the client is closed" : machine.reports[link.endpoint].failure
    reportDisconnection(from: link.endpoint, because: failure ?? "closed by client")
  }

  /// Tells the event hook that an endpoint has no connection, unless it has a second one.
  private func reportDisconnection(from endpoint: Int, because reason: String) {
    guard !links.values.contains(where: { $0.endpoint == endpoint }) else { return }
    onEvent?(.disconnected(names[endpoint], reason: reason))
  }

  /// Performs pending effects until none remain, since performing an effect can produce more.
  private func performEffects() {
    while !effects.isEmpty {
      let batch = effects
      effects = ClientEffects()
      for link in batch.closes { close(link) }
      for connect in batch.connects { self.connect(connect.link, connect.endpoint) }
      for send in batch.sends {
        if let (pipe, _) = pipes[send.link] {
          pipe.write(send.bytes, from: .client)
          continue
        }
        links[send.link]?.stream.append { $0 += send.bytes }
        flush(send.link)
      }
      for completedCall in batch.results {
        let completion = CallCompletion(
          result: completedCall.result,
          sendCount: completedCall.sendCount,
          endpoint: completedCall.endpoint
        )
        continuations.removeValue(forKey: completedCall.call)?.resume(returning: completion)
      }
      for notice in batch.notices { handleNotice(notice) }
    }
    guard let onEvent, let session = machine.openSession?.rawValue, session != lastReportedSession
    else {
      return
    }
    lastReportedSession = session
    onEvent(.sessionOpened(ClientSessionID(session)))
  }

  private func handleNotice(_ notice: ClientNotice) {
    dispatcher.dispatch(notice)
    switch notice {
    case .lockLost(let token, let loss):
      onEvent?(.lockLost(token: FencingToken(token), LockLoss(loss)))
    case .sessionEnded(let session): onEvent?(.sessionEnded(ClientSessionID(session.rawValue)))
    case .renewalRejected(let failure):
      onEvent?(.backgroundFailure(activity: "lease renewal", RoostError(failure)))
    case .leaseEnded, .watch: break
    }
  }

  private func connect(_ id: LinkID, _ endpoint: Int) {
    if let inProcessNodes {
      guard let pipe = inProcessNodes.open(endpoint, wakeClient: { [loop] in loop?.wakeUp() })
      else {
        return fail(id, endpoint, because: host == nil ? "node is not running" : "network is down")
      }
      pipes[id] = (pipe, endpoint)
      onEvent?(.connected(names[endpoint]))
      return machine.didConnect(id, now: self.now, into: &effects)
    }
    // The name server may be down by the time that the other endpoints are needed.
    defer { for case .name(let name) in destinations { resolver.prefetch(name) } }
    switch destinations[endpoint] {
    case .address(let address): open(id, endpoint, address)
    case .name(let name):
      // A second connection is meant to reach another node.
      for link in links.values where link.endpoint == endpoint {
        didFail(link.address, of: endpoint)
      }
      lookups[id] = (resolver.lookUp(name) { [weak loop] in loop?.wakeUp() }, endpoint)
      machine.didStartLookup(for: id, now: self.now)
    }
  }

  private func openResolvedLinks() {
    for (id, (lookup, endpoint)) in lookups {
      do throws(HostName.LookupError) {
        guard let address = try resolver.address(from: lookup) else { continue }
        let count = resolver.addresses(of: lookup.name).count
        machine.didFinishLookup(for: id, addressCount: count, now: self.now)
        open(id, endpoint, address)
      } catch {
        fail(id, endpoint, because: "DNS lookup failed: \(error.reason)")
      }
      lookups[id] = nil
    }
  }

  private func didFail(_ address: SocketAddress, of endpoint: Int) {
    if case .name(let name) = destinations[endpoint] { resolver.didFail(address, of: name) }
  }

  private func open(_ id: LinkID, _ endpoint: Int, _ address: SocketAddress) {
    guard let loop else { preconditionFailure("a hosted client must not open sockets") }
    // Check the resolved address, because a host name can resolve to anything.
    guard tokenFile == nil || certificates != nil || address.isLoopback else {
      fail(id, endpoint, because: TokenFile.plaintextRefusal)
      return didFail(address, of: endpoint)
    }
    do throws(SystemError) {
      // Pick up rotated certificates. If the new files are invalid, keep using the old ones.
      _ = try? certificates?.refresh()
      let channel = try SocketChannel.connecting(
        to: address,
        serverName: HostName(names[endpoint])?.host,
        tls: certificates?.clientContext
      )
      let stream = try ByteStream(adopting: channel, token: id.rawValue, on: loop)
      links[id] = Link(stream: stream, address: address, endpoint: endpoint)
    } catch {
      fail(id, endpoint, because: error.reason.lowercasedFirst)
      didFail(address, of: endpoint)
    }
  }

  /// Reports a connection failure to the event hook and the state machine.
  private func fail(_ id: LinkID, _ endpoint: Int, because reason: String) {
    reportDisconnection(from: endpoint, because: reason)
    machine.didDisconnect(id, because: reason, now: self.now, into: &effects)
  }

  private func flush(_ id: LinkID) {
    guard let loop, let link = links[id], !link.isConnecting else { return }
    do throws(SystemError) {
      try link.stream.flush(on: loop)
    } catch {
      disconnect(id, because: error.reason.lowercasedFirst)
    }
  }
}

extension String {
  /// The string with its first letter lowercased, for embedding system errors in other messages.
  ///
  /// A leading acronym, such as "CA," stays as it is.
  fileprivate var lowercasedFirst: String {
    dropFirst().first?.isUppercase == true ? self : prefix(1).lowercased() + dropFirst()
  }
}
