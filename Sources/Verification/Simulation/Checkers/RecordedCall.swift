import RoostBase
import RoostClientCore
import RoostWire

/// A client call as observed by the application.
struct RecordedCall {
  let client: Int
  let kind: CallKind
  let startedAt: UInt64
  /// The highest revision that the client had seen when the call started.
  var knownRevision = Revision.zero
  /// The request ID sent on the wire, or `nil` if the request was never sent.
  var identity: RequestIdentity?
  var endedAt: UInt64?
  /// The result, or `nil` if the call is in flight or the client crashed.
  var result: CallResult?
  /// Whether the last attempt was rejected because the cluster's deduplication state was full.
  var wasRejectedAtCapacity = false
  /// Whether the application cancels the call, or gives it too little time to complete.
  var isAbandoned = false

  var isCommand: Bool {
    if case .command = kind { true } else { false }
  }

  /// Whether the call can block on a lock that another client holds.
  var mayWait: Bool {
    if case .command(.acquire(let acquire)) = kind { acquire.wait > 0 } else { false }
  }

  /// The decoded reply, or `nil` if none was received.
  var reply: Reply? {
    guard case .replied(let bytes) = result else { return nil }
    let reply = try? Reply(decodingAll: bytes)
    if case .boundedRead(_, let observed) = reply { return observed }
    return reply
  }
}

extension RecordedCall: CustomStringConvertible {
  var description: String {
    let end = endedAt.map { "\($0)" } ?? "never"
    return "client \(client + 1), \(startedAt)..\(end): \(kind.traceDescription) -> \(outcome)"
  }

  var outcome: String {
    switch result {
    case .replied: reply.map(\.traceDescription) ?? "malformed reply"
    case .failed(let failure):
      "\(failure.reason), \(failure.mayHaveExecuted ? "outcome unknown" : "not executed")"
    case nil: "no reply"
    }
  }
}

/// Formatting for simulation traces.
extension CallKind {
  var traceDescription: String {
    switch self {
    case .command(.operation(let operation)): operation.traceDescription
    case .command(let command): "\(command)"
    case .recent(let query, let age): "\(query) with max staleness \(age / 1_000_000) ms"
    case .query(let level, .get(let get)): "\(level) get \(text(get.key))"
    case .query(let level, let query): "\(level) \(query)"
    case .status(let endpoint), .cluster(let endpoint): "status of endpoint \(endpoint)"
    case .backup(let endpoint, let request): "\(request) for a backup from endpoint \(endpoint)"
    case .initialize(let endpoint, let request):
      "init \(request.identity) at offset \(request.offset) through endpoint \(endpoint)"
    case .admin(let request): "\(request)"
    }
  }
}

extension Operation {
  var traceDescription: String {
    switch self {
    case .put(let put):
      "put \(text(put.key)) = \(text(put.value))"
        + (put.options.condition.map { " if \($0)" } ?? "")
    case .delete(let delete): "delete \(text(delete.key))"
    case .get(let get): "get \(text(get.key))"
    case .update(let update): "\(update.change) \(text(update.key))"
    default: "\(self)"
    }
  }
}

extension Reply {
  var traceDescription: String {
    switch self {
    case .failure(let failure): "\(failure.code) \(failure.detail)"
    case .written(let written):
      "written at \(written.revision), version \(written.version)"
        + (written.number.map { ", value \($0)" } ?? "")
    case .deleted(let deleted): "deleted \(deleted.count) at \(deleted.revision)"
    case .value(let revision, let entry):
      "at \(revision): "
        + (entry.map { "\(text($0.value)), version \($0.version)" } ?? "absent")
    default: "\(self)"
    }
  }
}

/// Decodes bytes as UTF-8 for display, truncating after 24 bytes.
func text(_ bytes: [UInt8]) -> String {
  let prefix = String(decoding: bytes.prefix(24), as: UTF8.self)
  return bytes.count > 24 ? "\(prefix)... (\(bytes.count) bytes)" : prefix
}
