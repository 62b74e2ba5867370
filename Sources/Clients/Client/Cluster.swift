import RoostBase
import RoostClientCore
package import RoostPlatform
import RoostWire
import Synchronization

/// A connection to a cluster, shared by any number of tasks.
///
/// Every change that is asked for takes effect at most once, however often it had to be sent; a call that fails says
/// whether it may have happened. One object owns one thread; it ends when the object goes or ``close()`` is called.
///
/// What can be done with keys and locks is described at ``Keyspace``.
public final class Cluster: Sendable {
  let engine: ClientEngine
  let configuration: ClientConfiguration
  let grantKeys = GrantKeys()
  private let owners = Atomic<UInt64>(0)

  /// Starts a client; connections are made when the first call needs one.
  ///
  /// - Throws: ``ClientError`` if an endpoint is no address, or the system has no thread left.
  public convenience init(_ configuration: ClientConfiguration = ClientConfiguration()) throws {
    try self.init(configuration, lookUp: nil)
  }

  /// A client that finds out in its own way where names lead, or whose endpoints are nodes of this process.
  package init(
    _ configuration: ClientConfiguration,
    lookUp: HostResolver? = nil,
    inProcessNodes: (any InProcessNodes)? = nil
  ) throws {
    var endpoints: [AddressBook.Endpoint] = []
    for text in configuration.endpoints where inProcessNodes == nil {
      guard let endpoint = AddressBook.Endpoint(text) else { throw Self.badEndpoint(text) }
      endpoints.append(endpoint)
    }
    guard !configuration.endpoints.isEmpty else { throw Self.badEndpoint("") }
    if let file = configuration.tokenFile { _ = try TokenFile.read(file) }
    self.configuration = configuration
    var settings = ClientSettings()
    if !configuration.failsFast { settings.unreachableRounds = nil }
    settings.quorumTimeout = configuration.quorumTimeout
    settings.label = Array(configuration.label.utf8.prefix(CommandLimits.labelByteCount))
    if let lifetime = configuration.sessionLifetime {
      settings.identity = .session(ttl: lifetime)
      // A node that has died must be found out, and another one asked, well within a session's life.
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

  private static func badEndpoint(_ text: String) -> ClientError {
    ClientError(.invalid, "'\(text)' is not an endpoint; write 127.0.0.1:7401 or name:7401")
  }

  deinit { engine.stop() }

  /// Runs `body` with a client and closes it afterwards.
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

  /// Waits until its task is cancelled, or the client is closed elsewhere, and then closes the client.
  ///
  /// This is what a service of ServiceLifecycle does. The client works without it, too: the call only ties its end to that of the
  /// application.
  public func run() async throws {
    await engine.waitForClose()
    await close()
  }

  /// Ends this client's session, and with it whatever it holds; then every call that still waits, and the connections.
  public func close() async {
    if await engine.session != nil {
      let patience = min(configuration.timeout, .seconds(1))
      _ = await Task { await engine.call(.command(.closeSession), within: patience) }.value
    }
    await engine.close()
  }

  /// Lets the client notice at once that time has passed or that bytes have come.
  package func catchUp() async { await engine.catchUp() }

  // MARK: Calls

  func run(_ command: Command) async throws -> Reply { try await send(.command(command)) }

  func send(_ kind: CallKind) async throws -> Reply {
    try await send(kind, within: configuration.timeout)
  }

  /// Asks, for so long; nil: until there is an answer.
  func send(_ kind: CallKind, within limit: Duration?) async throws -> Reply {
    let answer = try await call(kind, within: limit)
    if case .observed(_, let reply) = answer { return reply }
    return answer
  }

  /// The same with what a node says of the age of its state.
  func call(_ kind: CallKind, within limit: Duration?) async throws -> Reply {
    let tellEnd = configuration.hooks.call?(kind.name)
    var end = await engine.call(kind, within: limit)
    if case .failed(let failure) = end.result, failure.reason == .sessionEnded,
      !failure.mayHaveExecuted, kind != .command(.closeSession)
    {
      // This client was asleep for longer than its session lives. Nothing was done, so the call may be made anew under the next session.
      end = await engine.call(kind, within: limit)
    }
    do {
      let reply = try Self.reply(from: end.result)
      tellEnd?(ClientHooks.CallEnd(sendCount: end.sendCount, error: nil))
      return reply
    } catch {
      tellEnd?(ClientHooks.CallEnd(sendCount: end.sendCount, error: error))
      throw error
    }
  }

  private static func reply(from result: CallResult) throws -> Reply {
    switch result {
    case .failed(let failure): throw ClientError.error(for: failure)
    case .answered(let bytes):
      guard let reply = try? Reply(decodingAll: bytes) else { throw ClientError.unexpectedReply }
      if case .failure(let failure) = reply { throw ClientError(failure) }
      if case .observed(_, .failure(let failure)) = reply { throw ClientError(failure) }
      return reply
    }
  }

  /// This client's session; nil before its first change and after the session's end.
  package func session() async -> UInt64? { await engine.session }

  /// This client's session, which is opened if there is none.
  func openSession() async throws -> UInt64 {
    guard configuration.sessionLifetime != nil else {
      throw ClientError(.invalid, "this needs a session; give the client a session lifetime")
    }
    while true {
      if let session = await engine.session { return session }
      // A command that changes nothing: the first one opens the session.
      _ = try await run(.operation(.transaction(RoostWire.TransactionOperation(then: []))))
    }
  }

  // MARK: Owners of locks

  /// Who asks for a lock: whatever a task asks for while it holds one is asked for by the same owner, so that the cluster finds
  /// the circle in which nobody would ever get on.
  func owner() -> UInt64 {
    Self.lockOwner ?? owners.wrappingAdd(1, ordering: .relaxed).newValue
  }

  @TaskLocal static var lockOwner: UInt64?
}

extension CallKind {
  /// What the hooks call it.
  fileprivate var name: String {
    switch self {
    case .command(let command): command.name
    case .query(_, let query), .recent(let query, _): query.name
    case .status, .cluster: "status"
    case .backup: "backup"
    case .admin(.change): "change members"
    case .admin(.transferLeadership): "transfer leadership"
    case .admin(.holdLevel): "hold the feature level"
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
      }
    case .openSession: "open session"
    case .keepAlive: "keep alive"
    case .closeSession: "close session"
    case .outcome: "outcome"
    case .grantLease, .grantNamedLease, .renewLeases, .revokeLease: "lease"
    case .acquire, .cancelAcquire: "acquire"
    case .release: "release"
    case .forceRelease, .bindPrefix, .unbindPrefix, .compact, .compactOnce:
      "administration"
    case .machine: "apply"
    case .user: "change users"
    }
  }
}

extension Query {
  fileprivate var name: String {
    switch self {
    case .get: "get"
    case .range: "list"
    case .status, .sessions, .leases, .lease, .leaseKeys, .locks, .lock: "inspection"
    case .machine: "ask"
    case .me, .users, .permission: "users"
    }
  }
}
