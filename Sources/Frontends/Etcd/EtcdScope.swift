import RoostBase
import RoostCodec
import RoostWire

/// The context through which a call submits native requests and sends responses.
///
/// A scope borrows the codec's context and output, which are too large to move in and out.
@safe struct EtcdScope: ~Copyable {
  let contextPointer: UnsafeMutablePointer<CodecContext>
  let outputPointer: UnsafeMutablePointer<CodecOutput>
  /// The queued responses of all calls on the connection.
  var responses: [EtcdResponse] = []
  /// The call's ID, which is unique within the connection.
  let callID: UInt64
  /// The maximum time that the server retries a request while no leader is available.
  let retryTimeout: Duration

  private(set) var isFinished = false
  /// Whether the call's end must be reported to the client, which a unary response already does.
  var needsStatus = true
  /// The number of response bytes produced in this scope.
  private(set) var producedByteCount = 0

  /// Whether the connection's unsent responses are below their limit.
  let hasRoom: Bool
  /// Whether the transport converts responses to JSON.
  let usesJSON: Bool
  /// The number of bytes that all calls on the connection are buffering.
  let connectionByteCount: Int
  private(set) var heldSlots: CallSlots
  let availableSlots: CallSlots
  private(set) var awaitedSlot: CallSlot?
  private(set) var isAwaitingGate = false
  private(set) var didYield = false
  /// The watches to cancel over the following turns, because there are too many for this one.
  var abandonedWatches: [UInt32] = []

  // SAFETY: `EtcdCalls.withCall` has exclusive access to both values while the scope exists.
  var context: CodecContext {
    unsafeAddress { unsafe UnsafePointer(contextPointer) }
    unsafeMutableAddress { unsafe contextPointer }
  }

  var output: CodecOutput {
    unsafeAddress { unsafe UnsafePointer(outputPointer) }
    unsafeMutableAddress { unsafe outputPointer }
  }

  // MARK: Scheduling

  /// Requests a call to ``EtcdCall/resume(_:)`` once the client has read the call's output.
  mutating func yield() { didYield = true }

  /// Returns whether the call holds `slot`, and otherwise queues the call for it.
  mutating func acquire(_ slot: CallSlot) -> Bool {
    if heldSlots.contains(CallSlots(slot)) { return true }
    if slot == .scan, heldSlots.contains(CallSlots(.collect)) { return true }
    guard hasRoom, availableSlots.contains(CallSlots(slot)) else {
      awaitedSlot = slot
      return false
    }
    heldSlots.formUnion(CallSlots(slot))
    return true
  }

  /// Releases a slot before the call ends.
  mutating func release(_ slot: CallSlot) { heldSlots.subtract(CallSlots(slot)) }

  /// Passes a login from a request message through the authentication gate.
  mutating func authenticate(
    _ login: AuthenticationGate.Login
  ) -> (decision: AuthenticationGate.Decision, token: [UInt8]) {
    let result = context.gate.authenticate(login: login)
    isAwaitingGate = result.decision == .pending
    return result
  }

  // MARK: Native requests

  /// Whether this node's applied revision is behind a revision that it has reported to a client.
  ///
  /// An etcd member applies a write before acknowledging it, so clients expect to read their own
  /// writes from that member.
  var isLagging: Bool { context.node.reportedRevision > context.node.revision }

  /// The newest revision that this node has applied or reported, which never decreases.
  var currentRevision: Revision { max(context.node.revision, context.node.reportedRevision) }

  /// The consistency level for local reads, upgraded to linearizable while this node is lagging.
  var localReadLevel: ReadLevel { isLagging ? .linearizable : .serializable }

  func correlationID(_ step: Int) -> UInt64 { callID << 16 | UInt64(step & 0xFFFF) }

  mutating func submit(_ query: Query, _ level: ReadLevel = .linearizable, step: Int = 0) {
    output.appendQuery(query, level, correlationID: correlationID(step), retryTimeout: retryTimeout)
  }

  /// Submits a write that takes effect at most once, even if the server retries it.
  mutating func submit(_ command: Command, step: Int = 0) {
    output.appendWrite(command, correlationID: correlationID(step), retryTimeout: retryTimeout)
  }

  /// Submits a renewal that may wait to share a log write.
  mutating func submit(backgroundRenewal command: Command, step: Int) {
    output.appendRequest(.request, correlationID: correlationID(step), retryTimeout: retryTimeout) {
      Request(.backgroundRenewal(in: .node), command).encode(into: &$0)
    }
  }

  mutating func submit(_ request: AdminRequest, step: Int = 0) {
    output.appendRequest(.admin, correlationID: correlationID(step)) { request.encode(into: &$0) }
  }

  /// Submits a request that has no body, such as a status or progress request.
  mutating func submit(_ kind: FrameKind, step: Int = 0, isDelegated: Bool = false) {
    let isRetryable = kind == .progress
    output.appendRequest(
      kind,
      correlationID: correlationID(step),
      retryTimeout: isRetryable ? retryTimeout : .zero,
      isDelegated: isDelegated
    ) { _ in }
  }

  /// Starts a watch with an ID that is scoped to this call.
  mutating func watch(
    _ watchID: UInt32,
    _ range: KeyRange,
    from start: Revision,
    step: Int,
    _ configure: (inout WatchRequest) -> Void = { _ in }
  ) {
    var request = WatchRequest(watch: callID << 32 | UInt64(watchID), range: range, start: start)
    request.allowsFutureStart = true
    configure(&request)
    output.appendRequest(.watch, correlationID: correlationID(step), retryTimeout: retryTimeout) {
      bytes in
      request.encode(into: &bytes)
    }
  }

  /// Cancels a watch, tagging the reply with `step`.
  mutating func cancelWatch(_ watchID: UInt32, step: Int = 0) {
    let watch = callID << 32 | UInt64(watchID)
    output.appendCancelWatch(watch, correlationID: correlationID(step))
  }

  // MARK: Responses

  /// Sends one message of a streaming response.
  mutating func send(_ body: (inout [UInt8]) -> Void) {
    send(chunk: Self.makeMessage(sizeHint: 64, body))
  }

  /// Sends part of the response body, in which each message has a length prefix.
  mutating func send(chunk: [UInt8]) {
    responses.append(.data(call: callID, chunk))
    producedByteCount += chunk.count
  }

  /// Sends one message that consists of `chunks`, without copying large ones.
  mutating func send(chunks: [[UInt8]]) {
    let byteCount = chunks.reduce(0) { $0 + $1.count }
    guard byteCount > Self.maxCopiedByteCount else {
      var data = takeShortData()
      data.appendMessagePrefix(byteCount: byteCount)
      for chunk in chunks { data += chunk }
      return send(chunk: data)
    }
    var prefix: [UInt8] = []
    prefix.appendMessagePrefix(byteCount: byteCount)
    send(chunk: prefix)
    for chunk in chunks where !chunk.isEmpty { send(chunk: chunk) }
  }

  private static let maxCopiedByteCount = 4 << 10

  /// Takes back this scope's last output if it is short, so that messages can share a frame.
  private mutating func takeShortData() -> [UInt8] {
    guard !usesJSON, producedByteCount > 0, case .data(callID, let data)? = responses.last,
      data.count < Self.maxCopiedByteCount
    else { return [] }
    responses.removeLast()
    producedByteCount -= data.count
    return data
  }

  private static func makeMessage(
    sizeHint byteCount: Int,
    _ body: (inout [UInt8]) -> Void
  ) -> [UInt8] {
    var message: [UInt8] = []
    message.reserveCapacity(byteCount)
    message.appendMessage(body)
    return message
  }

  /// Sends a unary response and completes the call, preallocating `byteCount` bytes for the
  /// message.
  mutating func respond(sizeHint byteCount: Int = 64, _ body: (inout [UInt8]) -> Void) {
    respond(message: Self.makeMessage(sizeHint: byteCount, body))
  }

  /// Sends a unary response that already has its length prefix, and completes the call.
  mutating func respond(message: [UInt8]) {
    responses.append(.response(call: callID, message))
    producedByteCount += message.count
    isFinished = true
    needsStatus = false
  }

  /// Ends the response stream.
  mutating func end() { isFinished = true }

  /// Sends a unary response that starts with a `ResponseHeader`.
  mutating func respondWithHeader(
    at revision: Revision? = nil,
    _ body: (inout [UInt8]) -> Void = { _ in }
  ) {
    let header = header(revision)
    respond { output in
      header.encode(into: &output)
      body(&output)
    }
  }

  /// Returns a response header for `revision` and records that revision as reported.
  ///
  /// Pass `nil` if the response doesn't reflect the store's contents. The header then carries
  /// ``currentRevision``.
  mutating func header(_ revision: Revision? = nil) -> EtcdHeader {
    if let revision { context.node.reportedRevision = max(context.node.reportedRevision, revision) }
    return EtcdHeader(
      cluster: context.node.identity,
      node: context.node.node,
      revision: (revision ?? currentRevision).rawValue,
      term: context.node.term
    )
  }
}

/// The `ResponseHeader` message that begins an etcd response.
struct EtcdHeader: Sendable {
  /// The value of `cluster_id`, under which clients expect the term never to decrease.
  let cluster: ClusterIdentity
  let node: NodeID
  var revision: UInt64
  let term: Term

  var encoded: [UInt8] {
    var bytes: [UInt8] = []
    encode(into: &bytes)
    return bytes
  }

  /// Appends the header as field 1.
  func encode(into output: inout [UInt8]) {
    output.append(message: 1) { header in
      header.append(field: 1, cluster.rawValue)
      header.append(field: 2, node.rawValue)
      header.append(field: 3, revision)
      header.append(field: 4, term.rawValue)
    }
  }
}
