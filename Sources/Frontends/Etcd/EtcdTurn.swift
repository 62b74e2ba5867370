import RoostBase
import RoostCodec
import RoostWire

/// What a call can see and do while it is at work.
struct EtcdTurn: Sendable {
  var context: CodecContext
  var output: CodecOutput
  /// Names the changes that are asked for.
  var identities = WriteIdentities.unused
  /// What the calls of the connection have to say; messages stand behind their prefix.
  var responses: [EtcdResponse] = []
  /// Names the call among those of the connection.
  let call: UInt64
  /// How long the server repeats a request while no leader answers it.
  let retryTimeout: Duration

  private(set) var isFinished = false
  /// The call has said all in one message.
  private(set) var hasResponded = false

  init(_ context: CodecContext, call: UInt64, retryTimeout: Duration) {
    self.context = context
    self.call = call
    self.retryTimeout = retryTimeout
    output = CodecOutput()
  }

  // MARK: Questions

  /// Whether a client may know of changes that this node has yet to apply.
  ///
  /// A member of etcd applies a write before it answers, so its clients expect to find there what they have written.
  var isBehind: Bool { context.node.reportedRevision > context.node.revision }

  /// How to read what this node has itself.
  var localLevel: ReadLevel { isBehind ? .linearizable : .serializable }

  private func correlationID(_ step: Int) -> UInt64 { call << 16 | UInt64(step & 0xFFFF) }

  mutating func submit(_ query: Query, _ level: ReadLevel = .linearizable, step: Int = 0) {
    output.appendRequest(.query, correlationID: correlationID(step), retryTimeout: retryTimeout) {
      bytes in
      bytes.append(level.rawValue)
      query.encode(into: &bytes)
    }
  }

  /// Asks for a change, which takes effect at most once however often the server has to send it.
  mutating func submit(_ command: Command, step: Int = 0) {
    let correlation = correlationID(step)
    let identity = identities.next(for: correlation, retryTimeout: retryTimeout, &context, &output)
    output.appendRequest(.request, correlationID: correlation, retryTimeout: retryTimeout) {
      bytes in
      Request(identity, command).encode(into: &bytes)
    }
  }

  mutating func submit(_ request: AdminRequest, step: Int = 0) {
    output.appendRequest(.admin, correlationID: correlationID(step)) { request.encode(into: &$0) }
  }

  /// Asks what needs no words: for a status, or for progress.
  mutating func submit(_ kind: FrameKind, step: Int = 0) {
    let isRepeated = kind == .progress
    output.appendRequest(
      kind,
      correlationID: correlationID(step),
      retryTimeout: isRepeated ? retryTimeout : .zero
    ) { _ in }
  }

  /// Begins a watch, whose number is the call's own.
  mutating func watch(
    _ number: UInt32,
    _ range: KeyRange,
    from start: Revision,
    step: Int,
    _ change: (inout WatchRequest) -> Void = { _ in }
  ) {
    var request = WatchRequest(watch: call << 32 | UInt64(number), range: range, start: start)
    change(&request)
    output.appendRequest(.watch, correlationID: correlationID(step), retryTimeout: retryTimeout) {
      bytes in
      request.encode(into: &bytes)
    }
  }

  /// Ends a watch; the answer to it comes as that of `step`.
  mutating func cancelWatch(_ number: UInt32, step: Int = 0) {
    let watch = call << 32 | UInt64(number)
    output.appendRequest(.cancelWatch, correlationID: correlationID(step)) {
      $0.append(littleEndian: watch)
    }
  }

  // MARK: Answers

  /// Sends a message of several that may follow each other.
  mutating func send(_ body: (inout [UInt8]) -> Void) {
    responses.append(.message(call: call, Self.message(ofAbout: 64, body)))
  }

  private static func message(
    ofAbout byteCount: Int,
    _ body: (inout [UInt8]) -> Void
  ) -> [UInt8] {
    var message: [UInt8] = []
    message.reserveCapacity(byteCount)
    message.appendMessage(body)
    return message
  }

  /// Sends the one message of a response, which ends with it; it is quicker if about so many bytes are enough.
  mutating func respond(ofAbout byteCount: Int = 64, _ body: (inout [UInt8]) -> Void) {
    responses.append(.response(call: call, Self.message(ofAbout: byteCount, body)))
    isFinished = true
    hasResponded = true
  }

  /// Ends the response.
  mutating func end() { isFinished = true }

  /// Answers with nothing but a header, as many methods do.
  mutating func respondWithHeader(at revision: Revision? = nil) {
    let header = header(revision)
    respond { header.encode(into: &$0) }
  }

  /// The header of an answer that shows the store at a revision; without one, of an answer that shows nothing of it.
  mutating func header(_ revision: Revision? = nil) -> EtcdHeader {
    if let revision { context.node.reportedRevision = max(context.node.reportedRevision, revision) }
    return EtcdHeader(context.node, at: revision ?? context.node.revision)
  }
}

/// What stands at the front of every response.
struct EtcdHeader: Sendable {
  let node: NodeInfo
  /// As etcd counts.
  var revision: UInt64

  init(_ node: NodeInfo, at revision: Revision) {
    self.node = node
    self.revision = revision.inEtcd
  }

  /// Appends the header as field 1.
  func encode(into output: inout [UInt8]) {
    output.append(message: 1) { header in
      header.append(field: 1, node.cluster.rawValue)
      header.append(field: 2, node.node.rawValue)
      header.append(field: 3, revision)
      header.append(field: 4, node.term.rawValue)
    }
  }
}

extension Revision {
  /// The revision as etcd counts.
  var inEtcd: UInt64 { rawValue + 1 }

  /// The revision that etcd's clients call `number`.
  ///
  /// What they leave open, or below 0, is `.zero`, which means the newest here too. Their first one, at which a store is empty,
  /// becomes the first that there is.
  init(inEtcd number: Int64) { self.init(number <= 0 ? 0 : UInt64(max(number - 1, 1))) }
}

extension KeyValue {
  /// Appends the key as etcd's `KeyValue`.
  func encodeForEtcd(withValue: Bool = true, into output: inout [UInt8]) {
    output.append(field: 1, key)
    output.append(field: 2, created.inEtcd)
    output.append(field: 3, modified.inEtcd)
    output.append(field: 4, version)
    if withValue { output.append(field: 5, value) }
    output.append(field: 6, lease)
  }
}
