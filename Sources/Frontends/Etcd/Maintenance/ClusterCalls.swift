import RoostBase
import RoostCodec
import RoostWire

/// Questions about the members, and what operators ask of them.
enum ClusterCalls {
  static let members = UnaryCall { (_, turn) throws(EtcdError) in
    turn.submit(.clusterStatus)
  } answer: { (reply, turn) throws(EtcdError) in
    let cluster = try ClusterStatus(orFailureIn: reply)
    var header = turn.header()
    header.revision = 0
    let scheme = turn.context.node.isEncrypted ? "https://" : "http://"
    turn.respond { output in
      header.encode(into: &output)
      for member in cluster.members {
        let address = scheme + member.address
        output.append(message: 2) { part in
          part.append(field: 1, member.id.rawValue)
          part.append(field: 2, "node-\(member.id)")
          part.append(field: 3, address)
          part.append(field: 4, address)
          part.append(field: 5, !member.isVoter)
        }
      }
    }
  }

  static let status = UnaryCall { (_, turn) throws(EtcdError) in
    turn.submit(.status)
  } answer: { (reply, turn) throws(EtcdError) in
    let status = try NodeStatus(orFailureIn: reply)
    let header = turn.header(status.revision)
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, EtcdMethod.serverVersion)
      output.append(field: 3, max(status[.logBytes], status[.stateBytes]))
      output.append(field: 4, status.leader.rawValue)
      output.append(field: 5, status.committed.rawValue)
      output.append(field: 6, status.term.rawValue)
      output.append(field: 7, status.applied.rawValue)
      output.append(field: 9, status[.stateBytes])
      output.append(field: 10, status.role == .learner)
    }
  }

  static let moveLeader = UnaryCall { (message, turn) throws(EtcdError) in
    let target = try LeaseCalls.numbers(message).first
    turn.submit(.transferLeadership(NodeID(UInt64(bitPattern: target))))
  } answer: { (reply, turn) throws(EtcdError) in
    _ = try Reply(reply)
    turn.respondWithHeader()
  }

  /// What there is nothing to do for: the log gives back its space by itself.
  static let noOp = UnaryCall { (_, turn) throws(EtcdError) in turn.respondWithHeader() }
}

/// `Hash` and `HashKV`: a sum of all keys at a revision, to compare members by.
struct HashCall: EtcdCall {
  let isOfKeys: Bool
  private var revision = Revision.zero
  private var sum = CRC32C()

  init(isOfKeys: Bool) { self.isOfKeys = isOfKeys }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    revision = Revision(inEtcd: isOfKeys ? try LeaseCalls.numbers(message).first : 0)
    requestPage(.everything, &turn)
  }

  private func requestPage(_ range: KeyRange, _ turn: inout EtcdTurn) {
    var query = RangeQuery(range)
    query.revision = revision
    // Each member tells what it has itself.
    turn.submit(.range(query), turn.localLevel)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    revision = page.revision
    for entry in page.entries { sum.update(with: entry.encoded().span) }
    if let next = page.next { return requestPage(KeyRange(from: next, to: nil), &turn) }
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, UInt64(sum.value))
      guard isOfKeys else { return }
      output.append(field: 4, revision.inEtcd)
    }
  }
}

/// `Health/Check` and `Health/Watch` of gRPC itself: a node that answers serves.
struct HealthCall: EtcdCall {
  let isStream: Bool

  func handle(message: borrowing Span<UInt8>, _ turn: inout EtcdTurn) throws(EtcdError) {
    let body: (inout [UInt8]) -> Void = { $0.append(field: 1, 1 as UInt64) }
    if isStream { turn.send(body) } else { turn.respond(body) }
  }
}
