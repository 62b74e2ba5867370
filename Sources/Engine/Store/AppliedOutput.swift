import RoostBase
package import RoostWire

/// The output of applying log entries: one reply per request, plus events for sessions.
///
/// Replies share one buffer and events share another. Both are reused every turn, so a reply
/// normally needs no allocation.
package struct AppliedOutput: Sendable {
  /// An event for a session, encoded as an `Event` in ``eventBytes``.
  package struct PushedEvent: Hashable, Sendable {
    package let session: SessionID
    /// The sequence number of the request that the event refers to.
    package let sequence: SequenceNumber
    package let bytes: Range<Int>
  }

  package internal(set) var replyBytes: [UInt8] = []
  /// The end offset of each reply in ``replyBytes``, which is also the start of the next reply.
  package internal(set) var replyEnds: [Int] = []
  /// The location in the entry of each request that lacked a permission, by the index of its reply.
  package internal(set) var deniedRequests: [Int: Range<Int>] = [:]
  package internal(set) var eventBytes: [UInt8] = []
  package internal(set) var events: [PushedEvent] = []
  /// The changes to describe in ``auditRecords``, which doesn't affect the state or the replies.
  package var auditLevel = AuditLevel.off
  package var auditRecords: [AuditRecord] = []

  package init() {}

  package var replyCount: Int { replyEnds.count }

  /// Returns the range in ``replyBytes`` of the reply at `index`.
  package func replyRange(_ index: Int) -> Range<Int> {
    (index == 0 ? 0 : replyEnds[index - 1])..<replyEnds[index]
  }

  /// Removes all replies and events, keeping the allocated capacity.
  package mutating func removeAll() {
    replyBytes.removeAll(keepingCapacity: true)
    replyEnds.removeAll(keepingCapacity: true)
    eventBytes.clear()
    events.clear()
    if !auditRecords.isEmpty { auditRecords = [] }
    if !deniedRequests.isEmpty { deniedRequests = [:] }
  }

  /// A position in the reply and event buffers.
  typealias Mark = (replyByteCount: Int, eventByteCount: Int)

  var mark: Mark { (replyBytes.count, eventBytes.count) }

  mutating func endReply() { replyEnds.append(replyBytes.count) }

  /// Records the request's location if its reply, which begins at `start`, is a permission error.
  mutating func recordIfDenied(_ request: Range<Int>, replyStart start: Int) {
    var reply = replyBytes.span.extracting(droppingFirst: start)
    guard (try? reply.read(UInt16.self)) == ErrorCode.permissionDenied.rawValue else { return }
    deniedRequests[replyCount - 1] = request
  }

  mutating func push(_ event: Event, to session: SessionID, sequence: SequenceNumber) {
    let start = eventBytes.count
    event.encode(into: &eventBytes)
    events.append(
      PushedEvent(session: session, sequence: sequence, bytes: start..<eventBytes.count)
    )
  }
}
