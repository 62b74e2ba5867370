public import RoostValues
import RoostWire

/// A client for an application-defined state machine that runs on the cluster's members.
///
///     let accounts = Replicated<Accounts>(on: cluster)
///     let isPaid = try await accounts.apply(.withdraw(5, from: "ann"))
///
/// Any client can use the state machine through any member.
public struct Replicated<Machine: StateMachine>: Sendable {
  private let cluster: Cluster

  /// Creates a client for the state machine that runs on the given cluster.
  public init(_: Machine.Type = Machine.self, on cluster: Cluster) { self.cluster = cluster }

  /// Replicates a command and applies it at most once on every member.
  ///
  /// - Parameters:
  ///   - command: The command to apply.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The state machine's response.
  /// - Throws: ``ClientError``, which indicates whether the command may have been applied. The code
  ///   is `fenced` if `grant` is no longer held, or `incompatible` if the members don't run a
  ///   version of the state machine that supports the command.
  @discardableResult
  public func apply(
    _ command: Machine.Command,
    under grant: Grant? = nil
  ) async throws -> Machine.Response {
    let request = MachineCommand(
      version: UInt8(clamping: max(Machine.version(of: command), 1)),
      fence: grant?.fence,
      try Self.encode(command)
    )
    return try Self.value(from: try await cluster.run(.machine(request)))
  }

  /// Runs a read-only query against the state machine.
  ///
  /// - Parameters:
  ///   - query: The query to run.
  ///   - consistency: The consistency level of the read.
  /// - Returns: The query result.
  /// - Throws: ``ClientError`` if the request fails.
  public func query(
    _ query: Machine.Query,
    consistency: ReadConsistency = .linearizable
  ) async throws -> Machine.QueryResult {
    let request = Query.machine(try Self.encode(query))
    return try Self.value(from: try await cluster.send(consistency.call(request)))
  }

  private static func encode(_ value: some Storable) throws -> [UInt8] {
    let bytes: [UInt8]
    do { bytes = try value.encoded() } catch {
      throw ClientError(.invalid, "cannot encode request: \(error)")
    }
    guard bytes.count <= CommandLimits.valueByteCount else {
      throw ClientError(
        .tooLarge,
        "size of \(bytes.count) bytes exceeds the limit of \(CommandLimits.valueByteCount)"
      )
    }
    return bytes
  }

  private static func value<Value: Storable>(from reply: Reply) throws -> Value {
    guard case .machine(let reply) = reply else { throw ClientError.unexpectedReply }
    switch reply {
    case .response(let bytes):
      do { return try Value(decoding: bytes) } catch {
        throw ClientError.unreadableResponse(of: Machine.self, because: "\(error)")
      }
    case .decodingFailed:
      let message =
        "invalid request for the cluster's state machine; check that \(Machine.self) matches it"
      throw ClientError(.incompatible, message)
    case .encodingFailed:
      let message = "encoding failed or the size exceeds \(CommandLimits.valueByteCount) bytes"
      throw ClientError.unreadableResponse(of: Machine.self, because: message)
    }
  }
}
