import RoostBase
import RoostCodec
import RoostWire

/// An RPC for a grant, a revocation, or a compaction.
///
/// An etcd member applies a write before it responds, so its header and its later local reads
/// reflect the write. For the same effect, a follower makes a linearizable read before it responds.
struct AppliedWriteCall: EtcdCall {
  private static let barrierStep = 1

  private let makeCommand: @Sendable (ProtobufFields) throws(EtcdError) -> Command
  /// The term in which this node submitted the write, or `nil` if it wasn't the leader.
  private var leaderTerm: Term?
  /// The revision of a revocation, or `nil` for the other writes, whose replies have none.
  private var revision: Revision?
  private var grant: (lease: UInt64, ttl: UInt64)?

  init(makeCommand: @escaping @Sendable (ProtobufFields) throws(EtcdError) -> Command) {
    self.makeCommand = makeCommand
  }

  mutating func handle(message: borrowing Span<UInt8>, _ scope: inout EtcdScope) throws(EtcdError) {
    let command = try makeCommand(ProtobufFields(message))
    if scope.context.node.leader == scope.context.node.node { leaderTerm = scope.context.node.term }
    scope.submit(command)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    // The write has succeeded even if the read fails, as it does on a node that is stopping.
    guard step != Self.barrierStep else { return respond(&scope) }
    switch try Reply(reply) {
    case .leaseGranted(let id, let ttl): grant = (id, ttl)
    case .deleted(let deletion): revision = deletion.revision
    case .done: break
    default: throw .unexpectedReply
    }
    guard leaderTerm != scope.context.node.term else { return respond(&scope) }
    scope.submit(Query.status, step: Self.barrierStep)
  }

  private func respond(_ scope: inout EtcdScope) {
    scope.respondWithHeader(at: revision) { output in
      guard let grant else { return }
      output.append(field: 2, grant.lease)
      output.append(field: 3, grant.ttl / 1000)
    }
  }
}
