public import RoostValues
import RoostWire

/// A state machine of the application's own, on a cluster whose members run it.
///
///     let accounts = Replicated<Accounts>(on: cluster)
///     let isPaid = try await accounts.apply(.withdraw(5, from: "ann"))
///
/// Any program that has a client can use it, whichever member it reaches.
public struct Replicated<Machine: StateMachine>: Sendable {
  private let cluster: Cluster

  /// The machine on that cluster.
  public init(_: Machine.Type = Machine.self, on cluster: Cluster) { self.cluster = cluster }

  /// Applies a command, on every member and at most once.
  ///
  /// - Parameters:
  ///   - command: The command.
  ///   - grant: The command is refused with the code `fenced` unless this grant still holds when it is applied.
  /// - Returns: What the machine answered.
  /// - Throws: ``ClientError``, which says whether the command may have been applied. The code is `incompatible` if the members run
  ///   no such machine, or an older version that lacks this command.
  @discardableResult
  public func apply(
    _ command: Machine.Command,
    under grant: Grant? = nil
  ) async throws -> Machine.Response {
    let wire = MachineCommand(
      version: UInt8(clamping: max(Machine.version(of: command), 1)),
      fence: grant?.fence,
      try Self.encode(command)
    )
    return try Self.value(from: try await cluster.run(.machine(wire)))
  }

  /// Asks the machine something.
  ///
  /// - Parameters:
  ///   - question: The question.
  ///   - consistency: How new the machine must be that answers.
  /// - Returns: Its answer.
  /// - Throws: ``ClientError``.
  public func query(
    _ question: Machine.Query,
    _ consistency: ReadConsistency = .linearizable
  ) async throws -> Machine.QueryResult {
    let query = Query.machine(try Self.encode(question))
    return try Self.value(from: try await cluster.send(consistency.call(query)))
  }

  private static func encode(_ value: some Storable) throws -> [UInt8] {
    let bytes: [UInt8]
    do { bytes = try value.encoded() } catch {
      throw ClientError(.invalid, "it can't be sent: \(error)")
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
    case .answered(let bytes):
      do { return try Value(decoding: bytes) } catch {
        throw ClientError.unreadableResponse(of: Machine.self, because: "\(error)")
      }
    case .unreadable:
      let text =
        "invalid request for the cluster's state machine; check that \(Machine.self) matches it"
      throw ClientError(.incompatible, text)
    case .unsendable:
      let text = "its response can't be encoded, or exceeds \(CommandLimits.valueByteCount) bytes"
      throw ClientError.unreadableResponse(of: Machine.self, because: text)
    }
  }
}
