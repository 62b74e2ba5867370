package import RoostBase

/// The type of message in a frame.
///
/// Raw values are part of the wire protocol and must never be reused.
@usableFromInline
package enum FrameKind: UInt8, Sendable {
  /// A mutating client request, encoded in the same format as in the log.
  case request = 1
  /// A client read, consisting of a read level and a query.
  case query = 2
  /// The response to a client frame: a `Reply`, or the requested node or cluster status.
  case reply = 3
  /// A request for the node's status, with an empty body.
  case status = 4
  /// A `WatchRequest` that starts a watch.
  case watch = 5
  /// A request to cancel the watch whose ID is in the body.
  case cancelWatch = 6
  /// An `Event` pushed from a node to a client.
  case event = 7
  /// An `AdminRequest` from an operator.
  case admin = 8
  /// A `BackupRequest`, to which the node responds with a `BackupReply`.
  case backup = 9
  /// A request for the `ClusterStatus`, with an empty body.
  case clusterStatus = 10
  /// A request for the revision that the connection's watches have reached, with an empty body.
  case progress = 11
  /// A token that authenticates all subsequent frames on the connection.
  ///
  /// Use `Query.currentUser` to find out which user the token belongs to.
  case authenticate = 12
  /// An `InitRequest` from an operator, to which the node responds with an `InitReply`.
  case initialize = 13

  /// A Raft message between members.
  case consensus = 16
  /// A request or query that a member forwards to the leader.
  case forward = 17
  /// The leader's reply to a forwarded request or query.
  case forwardReply = 18
  /// An admin request that a member forwards to the leader, which responds with `forwardReply`.
  case forwardAdmin = 19
  /// A `BootstrapNotice`, in which a node tells a peer what it knows about the cluster.
  case bootstrap = 20
  /// An empty liveness probe, to which the peer replies on the same connection.
  case probe = 21
  /// The empty reply to a liveness probe.
  case probeReply = 22
  /// An empty request for a peer's status, sent while collecting the cluster status for a client.
  case memberStatus = 23
  /// The reply to `memberStatus`, containing the peer's `NodeStatus`.
  ///
  /// The peer sends the reply over the connection that it dialed.
  case memberStatusReply = 24
  /// An `InitRequest` that a node forwards to the founder, which responds with `forwardInitReply`.
  case forwardInit = 25
  case forwardInitReply = 26
}

/// The 20-byte header that precedes every frame body.
///
///     offset  size  field
///     0       4     checksum     CRC-32C of bytes 4..<20 and the body
///     4       4     length       body size in bytes
///     8       1     kind
///     9       1     flags        0
///     10      2     reserved     0
///     12      8     correlation  an ID chosen by the requester and echoed in the reply
///
/// The receiver closes the connection after an oversized frame or a checksum mismatch, because it
/// can no longer trust the rest of the stream.
package struct FrameHeader: Equatable, Sendable {
  package static let byteCount = 20
  /// The maximum body size in bytes, enough for the largest log entry plus message overhead.
  package static let bodyLimit = 5 << 20

  package let bodyByteCount: Int
  package let kind: FrameKind
  package let correlationID: UInt64

  /// Validates the next frame and consumes its header, leaving `input` at the start of the body.
  ///
  /// Returns `nil` without consuming anything if the frame is incomplete.
  package static func next(
    in input: inout Span<UInt8>,
    bodyLimit: Int
  ) throws(WireError) -> FrameHeader? {
    guard input.count >= byteCount else { return nil }
    var cursor = input
    let checksum = try cursor.read(UInt32.self)
    let length = try cursor.read(UInt32.self)
    guard Int(length) <= bodyLimit else {
      throw .tooLarge(field: "frame", byteCount: UInt64(length), limit: bodyLimit)
    }
    guard input.count >= byteCount + Int(length) else { return nil }
    let checksummedBytes = input.extracting(4..<(byteCount + Int(length)))
    guard CRC32C(of: checksummedBytes).value == checksum else { throw .checksum }
    guard let kind = FrameKind(rawValue: try cursor.read()) else { throw .invalid("frame kind") }
    guard try cursor.read(UInt8.self) == 0, try cursor.read(UInt16.self) == 0 else {
      throw .invalid("frame flags")
    }
    let correlationID = try cursor.read(UInt64.self)
    input = cursor
    return FrameHeader(bodyByteCount: Int(length), kind: kind, correlationID: correlationID)
  }

  /// Returns the size of the next frame including its header, or `nil` if the length field hasn't
  /// arrived yet.
  package static func totalByteCount(of input: borrowing Span<UInt8>) -> Int? {
    guard input.count >= 8 else { return nil }
    let length = (0..<4).reduce(0) { $0 | Int(input[4 + $1]) << (8 * $1) }
    return byteCount + length
  }

  /// Returns the unverified kind of the next frame, or `nil` if its header is incomplete.
  package static func kind(of input: borrowing Span<UInt8>) -> FrameKind? {
    input.count >= byteCount ? FrameKind(rawValue: input[8]) : nil
  }
}

extension [UInt8] {
  /// Appends a frame, calling `body` to write its contents.
  @inlinable
  package mutating func appendFrame(
    _ kind: FrameKind,
    correlationID: UInt64,
    body: (inout [UInt8]) -> Void
  ) {
    let start = beginFrame(kind, correlationID: correlationID)
    body(&self)
    endFrame(startedAt: start)
  }

  /// Appends a frame header and returns its offset.
  ///
  /// After appending the body, call ``endFrame(startedAt:)`` to fill in the length and checksum.
  @usableFromInline
  package mutating func beginFrame(_ kind: FrameKind, correlationID: UInt64) -> Int {
    let start = appendZeros(FrameHeader.byteCount)
    self[start + 8] = kind.rawValue
    overwrite(at: start + 12, littleEndian: correlationID)
    return start
  }

  /// Fills in the length and checksum of the frame that extends from `start` to the end of the
  /// buffer.
  @usableFromInline
  package mutating func endFrame(startedAt start: Int) {
    let byteCount = count - start - FrameHeader.byteCount
    precondition(byteCount <= FrameHeader.bodyLimit, "frame body exceeds the maximum size")
    overwrite(at: start + 4, littleEndian: UInt32(byteCount))
    overwrite(at: start, littleEndian: CRC32C(of: span.extracting((start + 4)...)).value)
  }
}
