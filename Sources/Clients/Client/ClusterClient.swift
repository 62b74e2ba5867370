import RoostBase
import RoostClientCore
package import RoostPlatform
import RoostValues
import RoostWire
import Synchronization

/// A cluster client that can be shared by any number of tasks.
///
/// Each write takes effect at most once, even if the client has to resend it. If a call fails, the
/// error indicates whether it may have taken effect. Each instance owns one thread, which exits
/// when you call ``close()`` or the instance is deallocated.
///
/// See ``Keyspace`` for key and lock operations.
public final class ClusterClient: Sendable {
  /// The deadline that the current task's requests share, because they belong to one call.
  ///
  /// It is never set while an application's closure runs, because tasks inherit it.
  @TaskLocal static var deadline: ClientClock.Instant?

  let engine: ClientEngine
  package let configuration: ClientConfiguration
  let grantKeys = GrantKeys()
  let shutdown = Mutex(ShutdownState())
  let didClose = OneTimeEvent()
  /// The in-process node, which would stop if it were deallocated.
  private let node: (any Sendable)?
  private let lastOwnerID = Atomic<UInt64>(0)

  /// Creates a client that connects lazily on first use.
  ///
  /// - Parameter configuration: The endpoints and settings to use.
  /// - Throws: ``RoostError`` if the configuration is invalid or the client's thread can't be
  ///   started.
  public convenience init(_ configuration: ClientConfiguration = ClientConfiguration()) throws {
    try self.init(configuration, resolver: .shared)
  }

  /// Creates a client that uses a custom DNS resolver or connects to in-process nodes.
  package init(
    _ configuration: ClientConfiguration,
    resolver: Resolver = .shared,
    inProcessNodes: (any InProcessNodes)? = nil,
    retaining node: (any Sendable)? = nil
  ) throws {
    self.node = node
    var endpoints: [Destination] = []
    for text in configuration.endpoints where inProcessNodes == nil {
      guard let endpoint = Destination(text) else { throw Self.invalidEndpoint(text) }
      endpoints.append(endpoint)
    }
    guard !configuration.endpoints.isEmpty else { throw Self.invalidEndpoint("") }
    if let file = configuration.tokenFile { _ = try TokenFile.read(file) }
    self.configuration = configuration
    var settings = ClientSettings()
    settings.failsFast = configuration.failsFast
    settings.prefersFirstEndpoint = configuration.prefersFirstEndpoint
    settings.opensSpareConnections = inProcessNodes == nil
    settings.requestWindow = configuration.requestWindow
    settings.label = Array(configuration.label.utf8.prefix(CommandLimits.labelByteCount))
    if let lifetime = configuration.sessionLifetime {
      settings.identity = .session(ttl: lifetime)
      // The client must detect a dead node and fail over well before the session expires.
      settings.idleTimeout = max(min(settings.idleTimeout, lifetime / 10), .milliseconds(100))
    }
    let certificates: TLSCertificates?
    do throws(TLSError) {
      certificates = try configuration.tls?.certificates()
    } catch {
      throw RoostError(.invalid, "\(error)")
    }
    do throws(SystemError) {
      engine = try ClientEngine(
        names: configuration.endpoints,
        endpoints,
        settings,
        event: configuration.hooks.event,
        resolver: resolver,
        inProcessNodes: inProcessNodes,
        certificates: certificates,
        tokenFile: configuration.tokenFile
      )
      try engine.start()
    } catch {
      throw RoostError(.system, "\(error)")
    }
  }

  static func invalidEndpoint(_ text: String) -> RoostError {
    RoostError(.invalid, "invalid endpoint '\(text)'; expected HOST:PORT, such as 127.0.0.1:7401")
  }

  deinit { engine.stop() }

  /// Creates a client, passes it to a closure, and closes it afterward.
  ///
  /// - Parameters:
  ///   - configuration: The endpoints and settings to use.
  ///   - body: A closure that uses the client.
  /// - Returns: The value returned by `body`.
  /// - Throws: Any error thrown by `body`, or ``RoostError`` if the client can't be created.
  public static func with<Result>(
    _ configuration: ClientConfiguration = ClientConfiguration(),
    _ body: (ClusterClient) async throws -> Result
  ) async throws -> Result {
    let cluster = try ClusterClient(configuration)
    do {
      let result = try await body(cluster)
      await cluster.close()
      return result
    } catch {
      await cluster.close()
      throw error
    }
  }

  // MARK: Calls

  /// The deadline of a call that starts now, or of the call that the current task is making.
  var callDeadline: ClientClock.Instant {
    Self.deadline ?? clock.now.advanced(by: configuration.timeout)
  }

  /// Runs the steps of one call, whose requests share one deadline.
  package func withDeadline<Result>(
    _ deadline: ClientClock.Instant? = nil,
    isolation: isolated (any Actor)? = #isolation,
    _ body: () async throws -> Result
  ) async rethrows -> Result {
    try await Self.$deadline.withValue(deadline ?? callDeadline) {
      _ = isolation
      return try await body()
    }
  }

  func run(_ command: Command) async throws -> Reply { try await send(.command(command)) }

  func send(_ kind: CallKind) async throws -> Reply {
    try await send(kind, within: configuration.timeout)
  }

  /// Sends a request and returns its reply, waiting indefinitely if `timeout` is `nil`.
  func send(_ kind: CallKind, within timeout: Duration?) async throws -> Reply {
    let response = try await call(kind, within: timeout)
    if case .boundedRead(_, let reply) = response { return reply }
    return response
  }

  /// Sends a request and returns its reply, including any staleness information from the node.
  func call(_ kind: CallKind, within timeout: Duration?) async throws -> Reply {
    let timeout = Self.deadline.map { clock.now.duration(to: $0) } ?? timeout
    guard let hook = configuration.hooks.call else {
      return try reply(from: await engine.call(kind, within: timeout).result)
    }
    let start = clock.now
    let key = kind.key.map { Key(bytes: $0) }
    let onCompletion = hook(ClientHooks.CallStart(operation: kind.name, key: key))
    let completion = await engine.call(kind, within: timeout)
    let result = Result { try reply(from: completion.result) }
    let error: (any Error)? = if case .failure(let error) = result { error } else { nil }
    onCompletion(
      ClientHooks.CallEnd(
        duration: start.duration(to: clock.now),
        endpoint: completion.endpoint.map { configuration.endpoints[$0] },
        sendCount: completion.sendCount,
        error: error
      )
    )
    return try result.get()
  }

  /// Sends a query at a consistency level and returns its reply.
  func read(_ query: Query, _ consistency: ReadConsistency) async throws -> Reply {
    switch consistency {
    case .linearizable: return try await send(.query(.linearizable, query))
    case .local: return try await send(.query(.serializable, query))
    case .recent(let age): return try await send(.recent(query, age: max(1, age.wholeNanoseconds)))
    case .preferLinearizable(let timeout, let age):
      let deadline = callDeadline
      do {
        // Leave time for the second attempt.
        let timeout = min(timeout, clock.now.duration(to: deadline) / 2)
        return try await withDeadline(clock.now.advanced(by: timeout)) {
          try await read(query, .linearizable)
        }
      } catch let error as RoostError where error.isTransient {
        return try await withDeadline(deadline) { try await read(query, .recent(within: age)) }
      }
    }
  }

  private func reply(from result: CallResult) throws -> Reply {
    switch result {
    case .failed(let failure): throw RoostError.error(for: failure, of: self)
    case .replied(let bytes):
      guard let reply = try? Reply(decodingAll: bytes) else { throw RoostError.unexpectedReply }
      if case .failure(let failure) = reply { throw RoostError(failure) }
      if case .boundedRead(_, .failure(let failure)) = reply { throw RoostError(failure) }
      return reply
    }
  }

  /// Returns the current session ID, or `nil` before the first write or after the session ends.
  package func session() -> UInt64? { engine.session }

  /// Returns the current session ID, opening a session if necessary.
  package func openSession() async throws -> UInt64 {
    guard configuration.sessionLifetime != nil else {
      throw RoostError(.invalid, "this operation requires a session; set sessionLifetime")
    }
    while true {
      if let session = engine.session { return session }
      // The first command opens the session, so send a no-op transaction.
      _ = try await run(.operation(.transaction(RoostWire.TransactionOperation(then: []))))
    }
  }

  // MARK: Lock owners

  /// Returns an owner ID that no other lock request from this client has.
  func makeLockOwner() -> UInt64 { lastOwnerID.wrappingAdd(1, ordering: .relaxed).newValue }
}

extension CallKind {
  /// The key reported to `ClientHooks.call`.
  fileprivate var key: [UInt8]? {
    switch self {
    case .command(.operation(.put(let put))): put.key
    case .command(.operation(.delete(let delete))): delete.key
    case .command(.operation(.deleteRange(let delete))): delete.range.start
    case .command(.operation(.update(let update))): update.key
    case .command(.acquire(let acquire)): acquire.targets.first?.name
    case .query(_, .get(let get)), .recent(.get(let get), _): get.key
    case .query(_, .range(let query)), .recent(.range(let query), _): query.range.start
    default: nil
    }
  }

  /// The operation name reported to `ClientHooks.call`.
  fileprivate var name: String {
    switch self {
    case .command(let command): command.name
    case .query(_, let query), .recent(let query, _): query.name
    case .status, .cluster: "status"
    case .backup: "backup"
    case .initialize: "init"
    case .admin(.change): "change_membership"
    case .admin(.transferLeadership): "transfer_leadership"
    case .admin(.holdLevel): "pin_feature_level"
    case .admin(.replaceMember): "replace_member"
    }
  }
}

extension Command {
  fileprivate var name: String {
    switch self {
    case .operation(let operation):
      switch operation {
      case .put: "put"
      case .delete, .deleteRange: "remove"
      case .update: "update"
      case .get: "get"
      case .range: "list"
      case .transaction: "transaction"
      case .enqueue: "enqueue"
      case .unlock: "release"
      }
    case .openSession: "open_session"
    case .keepAlive, .keepAliveWithGrants, .renewGrant: "keep_alive"
    case .closeSession: "close_session"
    case .outcome: "outcome"
    case .grantLease, .grantNamedLease, .renewLeases, .revokeLease: "lease"
    case .acquire, .cancelAcquire: "acquire"
    case .release, .releaseGrant: "release"
    case .forceRelease, .bindPrefix, .unbindPrefix, .compact, .compactOnce, .configure, .setAlarm:
      "admin"
    case .machine, .machineTransaction: "apply"
    case .user: "update_users"
    }
  }
}

extension Query {
  fileprivate var name: String {
    switch self {
    case .get: "get"
    case .range, .changes, .keyCount: "list"
    case .transaction: "transaction"
    case .status, .sessions, .leases, .lease, .leaseKeys, .locks, .lock: "inspect"
    case .machine: "query"
    case .currentUser, .currentRoles, .users, .permission: "get_users"
    }
  }
}
