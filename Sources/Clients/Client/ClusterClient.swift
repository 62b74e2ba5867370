import RoostBase
import RoostClientCore
package import RoostPlatform
import RoostWire
import Synchronization

/// A cluster client that can be shared by any number of tasks.
///
/// Each write takes effect at most once, even if the client has to resend it. If a call fails, the
/// error indicates whether it may have taken effect. Each instance owns one thread, which exits
/// when you call ``close()`` or the instance is deallocated.
///
/// See ``Keyspace`` for key and lock operations.
public final class Cluster: Sendable {
  let engine: ClientEngine
  let configuration: ClientConfiguration
  let grantKeys = GrantKeys()
  private let lastOwnerID = Atomic<UInt64>(0)

  /// Creates a client that connects lazily on first use.
  ///
  /// - Parameter configuration: The endpoints and settings to use.
  /// - Throws: ``ClientError`` if the configuration is invalid or the client's thread can't be
  ///   started.
  public convenience init(_ configuration: ClientConfiguration = ClientConfiguration()) throws {
    try self.init(configuration, lookUp: nil)
  }

  /// Creates a client that uses a custom DNS resolver or connects to in-process nodes.
  package init(
    _ configuration: ClientConfiguration,
    lookUp: HostResolver? = nil,
    inProcessNodes: (any InProcessNodes)? = nil
  ) throws {
    var endpoints: [AddressBook.Endpoint] = []
    for text in configuration.endpoints where inProcessNodes == nil {
      guard let endpoint = AddressBook.Endpoint(text) else { throw Self.invalidEndpoint(text) }
      endpoints.append(endpoint)
    }
    guard !configuration.endpoints.isEmpty else { throw Self.invalidEndpoint("") }
    if let file = configuration.tokenFile { _ = try TokenFile.read(file) }
    self.configuration = configuration
    var settings = ClientSettings()
    if !configuration.failsFast { settings.unreachableRounds = nil }
    settings.quorumTimeout = configuration.quorumTimeout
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
      throw ClientError(.invalid, "\(error)")
    }
    do throws(SystemError) {
      engine = try ClientEngine(
        names: configuration.endpoints,
        endpoints,
        settings,
        event: configuration.hooks.event,
        lookUp: lookUp ?? HostName.lookUp,
        inProcessNodes: inProcessNodes,
        certificates: certificates,
        tokenFile: configuration.tokenFile
      )
      try engine.start()
    } catch {
      throw ClientError(.system, "\(error)")
    }
  }

  private static func invalidEndpoint(_ text: String) -> ClientError {
    ClientError(.invalid, "invalid endpoint '\(text)'; expected HOST:PORT, such as 127.0.0.1:7401")
  }

  deinit { engine.stop() }

  /// Creates a client, passes it to a closure, and closes it afterward.
  ///
  /// - Parameters:
  ///   - configuration: The endpoints and settings to use.
  ///   - body: A closure that uses the client.
  /// - Returns: The value returned by `body`.
  /// - Throws: Any error thrown by `body`, or ``ClientError`` if the client can't be created.
  public static func with<Result: Sendable>(
    _ configuration: ClientConfiguration = ClientConfiguration(),
    _ body: (Cluster) async throws -> Result
  ) async throws -> Result {
    let cluster = try Cluster(configuration)
    do {
      let result = try await body(cluster)
      await cluster.close()
      return result
    } catch {
      await cluster.close()
      throw error
    }
  }

  /// Waits until the task is canceled or the client is closed, and then shuts the client down.
  ///
  /// Use this method to run the client as a ServiceLifecycle service. Calling it is optional and
  /// only ties the client's lifetime to the application's.
  public func run() async throws {
    await engine.waitForClose()
    await close()
  }

  /// Closes the client.
  ///
  /// This cancels the closures that are running under locks and closes the session, which releases
  /// its locks and deletes its keys. It then fails all pending calls and closes all connections.
  public func close() async {
    await engine.willClose()
    if await engine.session != nil {
      let timeout = min(configuration.timeout, .seconds(1))
      _ = await Task { await engine.call(.command(.closeSession), within: timeout) }.value
    }
    await engine.close()
  }

  /// Stops the client without closing its session, as if its process had crashed.
  package func abort() async { await engine.abort() }

  // MARK: Calls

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
    let onCompletion = configuration.hooks.call?(kind.name)
    var completion = await engine.call(kind, within: timeout)
    if case .failed(let failure) = completion.result, failure.reason == .sessionEnded,
      !failure.mayHaveExecuted, kind != .command(.closeSession)
    {
      // The session expired, for example while the process was suspended. The request wasn't
      // executed, so it is safe to retry in a new session.
      completion = await engine.call(kind, within: timeout)
    }
    do {
      let reply = try Self.reply(from: completion.result)
      onCompletion?(ClientHooks.CallEnd(sendCount: completion.sendCount, error: nil))
      return reply
    } catch {
      onCompletion?(ClientHooks.CallEnd(sendCount: completion.sendCount, error: error))
      throw error
    }
  }

  private static func reply(from result: CallResult) throws -> Reply {
    switch result {
    case .failed(let failure): throw ClientError.error(for: failure)
    case .replied(let bytes):
      guard let reply = try? Reply(decodingAll: bytes) else { throw ClientError.unexpectedReply }
      if case .failure(let failure) = reply { throw ClientError(failure) }
      if case .boundedRead(_, .failure(let failure)) = reply { throw ClientError(failure) }
      return reply
    }
  }

  /// Returns the current session ID, or `nil` before the first write or after the session ends.
  package func session() async -> UInt64? { await engine.session }

  /// Returns the current session ID, opening a session if necessary.
  package func openSession() async throws -> UInt64 {
    guard configuration.sessionLifetime != nil else {
      throw ClientError(.invalid, "this operation requires a session; set sessionLifetime")
    }
    while true {
      if let session = await engine.session { return session }
      // The first command opens the session, so send a no-op transaction.
      _ = try await run(.operation(.transaction(RoostWire.TransactionOperation(then: []))))
    }
  }

  // MARK: Lock owners

  /// Returns an owner ID that no other lock request from this client has.
  func makeLockOwner() -> UInt64 { lastOwnerID.wrappingAdd(1, ordering: .relaxed).newValue }
}

extension CallKind {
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
    case .keepAlive, .renewGrant: "keep_alive"
    case .closeSession: "close_session"
    case .outcome: "outcome"
    case .grantLease, .grantNamedLease, .renewLeases, .revokeLease: "lease"
    case .acquire, .cancelAcquire: "acquire"
    case .release, .releaseGrant: "release"
    case .forceRelease, .bindPrefix, .unbindPrefix, .compact, .compactOnce, .configure, .setAlarm:
      "admin"
    case .machine: "apply"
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
