public import RoostValues
package import RoostWire

/// A client for an application-defined state machine that runs on the cluster's members.
///
///     let accounts = Replicated<Accounts>(on: cluster)
///     try await accounts.apply(.deposit(5, to: "ann"))
///
/// Any client can use the state machine through any member.
public struct Replicated<Machine: StateMachine>: Sendable {
  private let cluster: ClusterClient

  /// Creates a client for the state machine that runs on the given cluster.
  public init(_: Machine.Type = Machine.self, on cluster: ClusterClient) { self.cluster = cluster }

  /// Replicates a command and applies it at most once on every member.
  ///
  /// - Parameters:
  ///   - command: The command to apply.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The state machine's response.
  /// - Throws: ``RoostError``, which indicates whether the command may have been applied. The code
  ///   is `fenced` if `grant` is no longer held, or `incompatible` if the members don't run a
  ///   version of the state machine that supports the command. If the command throws, this method
  ///   throws the same error if its type is `Storable`, and the code `commandFailed` otherwise.
  @discardableResult
  public func apply(
    _ command: Machine.Command,
    under grant: Grant? = nil
  ) async throws -> Machine.Response {
    let request = try Self.request(for: command, under: grant)
    guard case .machine(let reply) = try await cluster.run(.machine(request)) else {
      throw RoostError.unexpectedReply
    }
    return try Self.response(from: reply)
  }

  /// Applies a command in one transaction with the keys and jobs that a closure writes.
  ///
  ///     try await shop.apply(.order(id)) { transaction in
  ///       transaction.put("orders" / id, order)
  ///       transaction.enqueue(id, in: shipments)
  ///     }
  ///
  /// This is ``Keyspace/atomically(timeout:_:)`` on the cluster with ``Transaction/apply(_:to:)``.
  /// If `body` reads nothing, the call takes one round trip.
  ///
  /// - Parameters:
  ///   - command: The command to apply.
  ///   - grant: A grant that must still be held at the commit, or `nil` for no fencing.
  ///   - body: A closure that reads and writes keys. It may run more than once.
  /// - Returns: The state machine's response.
  /// - Throws: Any error thrown by `body` or by ``apply(_:under:)``. If `body` or the command
  ///   throws, nothing is written.
  @discardableResult
  public func apply(
    _ command: Machine.Command,
    under grant: Grant? = nil,
    with body: (inout Transaction) async throws -> Void
  ) async throws -> Machine.Response {
    let (_, reply) = try await cluster.runTransaction(timeout: nil) { transaction in
      try await body(&transaction)
      try transaction.apply(command, to: self)
      if let grant { transaction.requireHeld(grant) }
    }
    guard let reply else { throw RoostError.unexpectedReply }
    return try Self.response(from: reply)
  }

  /// Runs a read-only query against the state machine.
  ///
  /// - Parameters:
  ///   - query: The query to run.
  ///   - consistency: The consistency level of the read.
  /// - Returns: The query result.
  /// - Throws: ``RoostError`` if the request fails, or the error that the query throws.
  public func query(
    _ query: Machine.Query,
    consistency: ReadConsistency = .linearizable
  ) async throws -> Machine.QueryResult {
    let request = Query.machine(try Self.encode(query))
    guard case .machine(let reply) = try await cluster.read(request, consistency) else {
      throw RoostError.unexpectedReply
    }
    if case .errorMessage(let text) = reply {
      throw RoostError(.commandFailed, "the query failed: \(String(decoding: text, as: UTF8.self))")
    }
    return try Self.value(from: reply) { try Machine.QueryResult(decoding: $0) }
  }

  static func request(for command: Machine.Command, under grant: Grant?) throws -> MachineCommand {
    var request = MachineCommand(
      version: UInt16(clamping: max(Machine.version(of: command), 1)),
      fence: grant?.fence,
      try encode(command)
    )
    let writer = MachineIdentity(
      version: UInt16(clamping: Machine.version),
      name: Array(Machine.name.utf8)
    )
    if writer.version != request.version || !writer.name.isEmpty { request.writer = writer }
    return request
  }

  private static func encode(_ value: some Storable) throws -> [UInt8] {
    let bytes: [UInt8]
    do { bytes = try value.encoded() } catch {
      throw RoostError(.invalid, "cannot encode request: \(error)")
    }
    guard bytes.count <= CommandLimits.valueByteCount else {
      throw RoostError(
        .tooLarge,
        "size of \(bytes.count) bytes exceeds the limit of \(CommandLimits.valueByteCount)"
      )
    }
    return bytes
  }

  /// Returns the response in the reply to a command, or throws the reply's error.
  package static func response(from reply: MachineReply) throws -> Machine.Response {
    try value(from: reply, Machine.responseCoding.decode)
  }

  private static func value<Value>(
    from reply: MachineReply,
    _ decode: ([UInt8]) throws -> Value
  ) throws -> Value {
    switch reply {
    case .response(let bytes):
      do { return try decode(bytes) } catch {
        throw RoostError.unreadableResponse(of: Machine.self, because: "\(error)")
      }
    case .error(let bytes):
      let type = Machine.CommandError.self as? any Storable.Type
      if let error = (try? type?.init(decoding: bytes)) as? Machine.CommandError { throw error }
      throw RoostError.commandFailed(bytes)
    case .errorMessage(let bytes): throw RoostError.commandFailed(bytes)
    case .decodingFailed:
      let message =
        "invalid request for the cluster's state machine; check that \(Machine.self) matches it"
      throw RoostError(.incompatible, message)
    case .encodingFailed:
      let message = "encoding failed or the response is too large for the reply"
      throw RoostError.unreadableResponse(of: Machine.self, because: message)
    }
  }
}
