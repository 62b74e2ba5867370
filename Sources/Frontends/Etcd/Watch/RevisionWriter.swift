import RoostBase
import RoostCodec
import RoostWire

/// Sends the changes of a revision that is too large to buffer, as part of one watch response.
///
/// A message starts with its length, so the call first adds up the sizes of the revision's
/// fragments and discards them. The writer then reads the changes again, one page at a time as the
/// client consumes them.
struct RevisionWriter: Sendable {
  /// The step of the writer's queries.
  static let step = 1

  /// A watch whose start is the revision to send.
  private let request: WatchRequest
  private var offset: UInt64 = 0
  private var remainingByteCount: Int

  init(_ request: WatchRequest, byteCount: Int) {
    self.request = request
    remainingByteCount = byteCount
  }

  var isFinished: Bool { remainingByteCount == 0 }

  func requestPage(_ scope: inout EtcdScope) {
    guard scope.acquire(.scan) else { return }
    scope.submit(.changes(request, offset: offset), .serializable, step: Self.step)
  }

  /// Sends a page of changes.
  ///
  /// A message can't be abandoned, so an error ends the stream. The client then watches again from
  /// this revision, and learns of a compaction in the usual way.
  mutating func sendPage(_ reply: borrowing Span<UInt8>, _ scope: inout EtcdScope) throws(EtcdError)
  {
    scope.release(.scan)
    let page: Reply
    do throws(EtcdError) {
      page = try Reply(reply)
    } catch {
      throw EtcdError(.unavailable, "roost: failed to send a watch response: \(error.message)")
    }
    guard case .inspection(.changes(let nextOffset, let changes)) = page else {
      throw .unexpectedReply
    }
    var bytes: [UInt8] = []
    for change in changes { EncodedWatchEvent.encode(change, into: &bytes, &scope.context.budget) }
    remainingByteCount -= bytes.count
    guard remainingByteCount == 0 || remainingByteCount > 0 && nextOffset > 0 else {
      throw .unexpectedReply
    }
    offset = nextOffset
    if !bytes.isEmpty { scope.send(chunk: bytes) }
  }
}
