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

  private struct Attempt {
    let submission: CallMailbox.Submission
    let deadline: Instant
    var isRetry = false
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
  private nonisolated let mailbox = CallMailbox()
  /// The calls that the state machine has started.
  private var attempts: [CallID: Attempt] = [:]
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
  /// The ID of the session as of the latest notice or result, or 0 if none was open.
  private nonisolated let publishedSession = Atomic<UInt64>(0)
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

  // MARK: Calls

  /// Submits a call and waits until it completes, times out, or is canceled.
  ///
  /// The caller stays on its own executor, because hopping to this actor and back would take more
  /// time than the rest of the call.
  func call(
    _ kind: CallKind,
    within timeout: Duration?,
    isolation: isolated (any Actor)? = #isolation
  ) async -> CallCompletion {
    let call = SubmittedCall(kind, timeout: timeout)
    return await withTaskCancellationHandler {
      await withCheckedContinuation(isolation: isolation) { continuation in
        if mailbox.submit(call, resuming: continuation) {
          host?.wakeUp()
          loop?.wakeUp()
        } else {
          // Let the caller suspend, or a loop that retries would never give up its thread.
          supervisor.start { continuation.resume(returning: .closed) }
        }
      }
    } onCancel: {
      call.isCancelled.store(true, ordering: .sequentiallyConsistent)
      supervisor.start { await self.cancel(call) }
    }
  }

  private func startSubmittedCalls(now: Instant) {
    refreshToken(now: now)
    for submission in mailbox.takeAll() {
      let deadline = submission.call.timeout.map { now.advanced(by: max($0, .zero)) }
      start(Attempt(submission: submission, deadline: deadline ?? .distantFuture), now: now)
    }
  }

  private func start(_ attempt: Attempt, now: Instant) {
    let (call, continuation) = attempt.submission
    guard !(isClosing && Self.takesWork(call.kind)) else {
      return continuation.resume(returning: .closed)
    }
    guard !call.isCancelled.load(ordering: .sequentiallyConsistent) else {
      let failure = CallFailure(reason: .cancelled, mayHaveExecuted: false)
      return continuation.resume(returning: CallCompletion(result: .failed(failure)))
    }
    let id = machine.call(call.kind, deadline: attempt.deadline, now: now, into: &effects)
    call.id = id
    attempts[id] = attempt
  }

  private func finish(_ id: CallID, with completion: CallCompletion) {
    guard var attempt = attempts.removeValue(forKey: id) else { return }
    if case .failed(let failure) = completion.result, failure.reason == .sessionEnded,
      !failure.mayHaveExecuted, !isClosing, !attempt.isRetry
    {
      // The session expired, for example while the process was suspended. The request wasn't
      // executed, so it is safe to retry in a new session.
      attempt.isRetry = true
      return start(attempt, now: self.now)
    }
    if case .command(.release(let release)) = attempt.submission.call.kind {
      didRelease(release.token)
    }
    attempt.submission.continuation.resume(returning: completion)
  }

  private func refreshToken(now: Instant) {
    if let token = tokenFile?.reloadIfDue(now: now) { machine.authenticate(token, into: &effects) }
  }

  private func cancel(_ call: SubmittedCall) {
    if let id = call.id { machine.cancel(id, now: self.now, into: &effects) }
  }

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
    mailbox.close()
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
  nonisolated var session: UInt64? {
    let session = publishedSession.load(ordering: .acquiring)
    return session == 0 ? nil : session
  }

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
    startSubmittedCalls(now: now)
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
    repeat {
      let batch = exchange(&effects, with: ClientEffects())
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
      // A task that a notice or a result wakes may run at once, on another thread.
      publishSession()
      for notice in batch.notices { handleNotice(notice) }
      for (id, result, sendCount, endpoint) in batch.results {
        finish(id, with: CallCompletion(result: result, sendCount: sendCount, endpoint: endpoint))
      }
    } while !effects.isEmpty
  }

  private func publishSession() {
    let session = machine.openSession?.rawValue
    guard session != self.session else { return }
    publishedSession.store(session ?? 0, ordering: .releasing)
    if let session { onEvent?(.sessionOpened(ClientSessionID(session))) }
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
