import RoostBase
import RoostCodec
import RoostWire

/// Implements the `Snapshot` RPC, which streams a file that both etcd and Roost can restore.
///
/// The server generates the file from a copy of the state, like a backup, so writes and compactions
/// can't affect it. The call fetches the next part when the client has read the previous one.
struct SnapshotCall: EtcdCall {
  /// The time to wait for other backups and snapshots on this node to finish.
  private static let queueTimeout = Duration.seconds(300)

  private var queueDeadline = Instant.distantFuture
  private var backupID: UInt64?
  private var offset: UInt64 = 0
  /// The number of bytes left before the file's hash, or `nil` until the server has measured it.
  private var remainingByteCount: UInt64?

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard scope.acquire(.collect) else { return }
    queueDeadline = scope.context.now.advanced(by: Self.queueTimeout)
    submit(.begin, &scope)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    switch try? BackupReply(decodingAll: reply) {
    case .started(let start)?:
      backupID = start.id
      scope.yield()
    case .part(_, let isLast, let bytes)?:
      offset += UInt64(bytes.count)
      if !bytes.isEmpty { try forward(bytes, &scope) }
      guard isLast else { return scope.yield() }
      cancel(&scope)
      scope.end()
    case .failure(let failure)?:
      guard failure.code == .busy, scope.context.now < queueDeadline else {
        throw Self.error(for: failure)
      }
      submit(.begin, &scope)
    case .ended?, nil: throw .unexpectedReply
    }
  }

  mutating func resume(_ scope: inout EtcdScope) {
    if let backupID { submit(.part(of: backupID, from: offset), &scope) }
  }

  mutating func cancel(_ scope: inout EtcdScope) {
    if let id = backupID.take() { submit(.end(id), &scope) }
  }

  /// Sends a part to the client, except for the first one, which is the size of the database.
  private mutating func forward(_ part: [UInt8], _ scope: inout EtcdScope) throws(EtcdError) {
    guard let previous = remainingByteCount else {
      var input = part.span
      guard let byteCount = try? input.read(UInt64.self) else { throw .unexpectedReply }
      remainingByteCount = byteCount
      return
    }
    let remaining = previous - min(previous, UInt64(part.count))
    remainingByteCount = remaining
    scope.send { output in
      output.append(field: 2, remaining)
      output.append(field: 3, part)
      output.append(field: 4, EtcdMethod.clusterVersion)
    }
  }

  private func submit(_ request: BackupRequest, _ scope: inout EtcdScope) {
    let isStart = request == .begin
    let correlationID = scope.correlationID(isStart ? 0 : 1)
    let timeout = scope.retryTimeout
    scope.output.appendRequest(
      .backup,
      correlationID: correlationID,
      retryTimeout: isStart ? timeout : .zero
    ) { request.encode(into: &$0) }
    scope.output.requests[scope.output.requests.count - 1].exportsSnapshot = isStart
  }

  private static func error(for failure: Failure) -> EtcdError {
    switch failure.code {
    case .alreadyAcknowledged:
      EtcdError(.unavailable, "roost: snapshot timed out because the client stopped reading it")
    case .unsupported:
      EtcdError(
        .internalError,
        "roost: snapshot failed: \(String(decoding: failure.bytes, as: UTF8.self))"
      )
    default: EtcdError(failure)
    }
  }
}
