import RoostBase
import RoostCodec
import RoostWire

/// The cluster membership and maintenance RPCs.
///
/// As in etcd, every user may call `MemberList` and `Status`, which many programs do at startup.
enum ClusterCalls {
  static let members = UnaryCall { (_, scope) throws(EtcdError) in
    let members = scope.context.node.members
    var header = scope.header()
    header.revision = 0
    let scheme = scope.context.node.isEncrypted ? "https://" : "http://"
    scope.respond { output in
      header.encode(into: &output)
      for member in members {
        let address = scheme + member.address
        output.append(message: 2) { nested in
          nested.append(field: 1, member.id.rawValue)
          nested.append(field: 2, "node-\(member.id)")
          nested.append(field: 3, address)
          nested.append(field: 4, address)
          nested.append(field: 5, !member.isVoter)
        }
      }
    }
  }

  static let status = UnaryCall { (_, scope) throws(EtcdError) in
    scope.submit(.status, isDelegated: true)
  } onReply: { (reply, scope) throws(EtcdError) in
    let status = try NodeStatus(decodingStatus: reply)
    scope.respondWithHeader(at: status.revision) { output in
      output.append(field: 2, EtcdMethod.serverVersion)
      output.append(field: 3, status.etcdDatabaseSize)
      output.append(field: 4, status.leader.rawValue)
      output.append(field: 5, status.committed.rawValue)
      output.append(field: 6, status.term.rawValue)
      output.append(field: 7, status.applied.rawValue)
      if status.leader == .zero { output.append(field: 8, EtcdError.noLeader.message) }
      for alarm in status.alarms {
        let member = alarm.member == 0 ? "" : "memberID:\(alarm.member) "
        output.append(field: 8, "\(member)alarm:\(alarm.kind.name)")
      }
      output.append(field: 9, status.etcdDatabaseSize)
      output.append(field: 10, status.role == .learner)
      output.append(field: 11, EtcdMethod.clusterVersion)
      output.append(field: 12, status.etcdQuota)
      output.append(message: 13) { _ in }
    }
  }

  static let moveLeader = UnaryCall { (message, scope) throws(EtcdError) in
    let target = NodeID(try ProtobufFields(message).integers[1])
    // In a native request, 0 means any member.
    guard target != .zero else { throw .badTransferee }
    scope.submit(.transferLeadership(target, term: scope.context.node.term))
  } onReply: { (reply, scope) throws(EtcdError) in
    _ = try Reply(reply)
    scope.respondWithHeader()
  }

  /// Implements `Defragment` as a no-op, because the journal reclaims space automatically.
  static let noOp = UnaryCall { (_, scope) throws(EtcdError) in scope.respondWithHeader() }
}

/// Implements `Hash` and `HashKV`, which checksum the store so that members can be compared.
struct HashCall: EtcdCall {
  let isHashKV: Bool
  private var revision = Revision.zero
  private var checksum = CRC32C()

  init(isHashKV: Bool) { self.isHashKV = isHashKV }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let requested = isHashKV ? try ProtobufFields(message).signed(1) : 0
    revision = Revision(UInt64(clamping: requested))
    guard scope.acquire(.scan) else { return }
    requestPage(.all, &scope)
  }

  private func requestPage(_ range: KeyRange, _ scope: inout EtcdScope) {
    var query = RangeQuery(range)
    query.revision = revision
    query.byteLimit = UInt32(RangeScan.pageByteLimit)
    // Read locally so that the hash reflects this member's state.
    scope.submit(.range(query), scope.localReadLevel)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    revision = page.revision
    scope.context.budget.charge(keys: 2 * page.entries.count)
    for entry in page.entries { checksum.update(with: entry.encoded().span) }
    if let next = page.next { return requestPage(KeyRange(from: next, to: nil), &scope) }
    scope.respondWithHeader { output in
      output.append(field: 2, UInt64(checksum.value))
      guard isHashKV else { return }
      output.append(field: 4, revision.rawValue)
    }
  }
}

/// Implements the gRPC health service's `Check` and `Watch` RPCs.
///
/// As in etcd, only the empty service name is known. Its status is always `SERVING`.
struct HealthCall: EtcdCall {
  let isStreaming: Bool

  func handle(message: borrowing Span<UInt8>, _ scope: inout EtcdScope) throws(EtcdError) {
    scope.context.gate.didServePublicRequest = true
    let isKnown = try ProtobufFields(message).bytes[1].isEmpty
    guard isKnown || isStreaming else { throw EtcdError(.notFound, "unknown service") }
    let serving: UInt64 = 1
    let serviceUnknown: UInt64 = 3
    let body: (inout [UInt8]) -> Void = { $0.append(field: 1, isKnown ? serving : serviceUnknown) }
    if isStreaming { scope.send(body) } else { scope.respond(body) }
  }
}
