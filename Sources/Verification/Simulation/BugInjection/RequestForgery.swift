import RoostBase
import RoostServer
import RoostWire

/// Rewrites frames to simulate client and driver bugs.
enum RequestForgery {
  /// Applies a client bug to the request frames in `bytes`.
  ///
  /// `wasSent` returns whether a request with the given correlation ID has been sent before.
  static func applyInjectedBug(
    _ bug: InjectedBug?,
    to bytes: [UInt8],
    wasSent: (UInt64) -> Bool
  ) -> [UInt8] {
    guard case .client(let bug) = bug else { return bytes }
    var input = bytes.span
    var output: [UInt8] = []
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      var body = input.extracting(first: header.bodyByteCount).copied()
      input = input.extracting(droppingFirst: header.bodyByteCount)
      if header.kind == .request {
        switch bug {
        case .retryWithNewIdentity:
          if wasSent(header.correlationID) { body = withNewIdentity(body) }
        case .acknowledgeUnreceivedReplies: body = acknowledgingAllReplies(body)
        case .keepsConnectionToStaleNode: break
        }
      }
      output.appendFrame(header.kind, correlationID: header.correlationID) { $0 += body }
    }
    // Pass the handshake through unchanged, since it isn't framed.
    return output.isEmpty ? bytes : output
  }

  /// Returns a mapping that reverses the order of the replies' correlation IDs.
  static func swappedReplies(in frames: borrowing Span<UInt8>) -> [UInt64: UInt64] {
    var input = frames.extracting(...)
    var replies: [UInt64] = []
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      input = input.extracting(droppingFirst: header.bodyByteCount)
      if header.kind == .reply { replies.append(header.correlationID) }
    }
    return Dictionary(zip(replies, replies.reversed())) { first, _ in first }
  }

  /// Downgrades a linearizable query to a serializable one.
  static func downgradingReadLevel(_ body: ArraySlice<UInt8>) -> [UInt8] {
    var body = Array(body)
    if body.first == ReadLevel.linearizable.rawValue {
      body[0] = ReadLevel.serializable.rawValue
    }
    return body
  }

  /// Returns the same request with a different request ID.
  static func withNewIdentity(_ body: [UInt8]) -> [UInt8] {
    guard var request = try? Request(decodingAll: body) else { return body }
    switch request.identity {
    case .session(_, .zero, _): return body
    case .session(let session, let sequence, let firstIncomplete):
      let next = SequenceNumber(sequence.rawValue + 1)
      request = Request(.session(session, next, firstIncomplete: firstIncomplete), request.command)
    case .oneShot(let id, let expiry):
      let newID = OneShotID(high: id.high ^ 1, low: id.low)
      request = Request(.oneShot(newID, expiry: expiry), request.command)
    }
    return request.encoded()
  }

  /// Returns a member's handshake with the cluster ID in place of the identity.
  static func anonymousHandshake(_ bytes: [UInt8], in cluster: ClusterID) -> [UInt8] {
    if let hello = try? Hello(decodingAll: bytes), hello.identity != .zero {
      return Hello(role: .member, cluster: cluster, sender: hello.sender, receiver: hello.receiver)
        .encoded()
    }
    guard let reply = try? HelloReply(decodingAll: bytes) else { return bytes }
    return HelloReply(
      result: reply.result,
      cluster: cluster,
      node: reply.node,
      leader: reply.leader,
      clusterTime: reply.clusterTime
    ).encoded()
  }

  /// Returns a frame that contains a bootstrap notice without its identity.
  static func anonymousNotice(_ body: [UInt8]) -> [UInt8] {
    guard var notice = try? BootstrapNotice(decodingAll: body) else { return [] }
    notice.identity = .zero
    var frame: [UInt8] = []
    frame.appendFrame(.bootstrap, correlationID: 0) { notice.encode(into: &$0) }
    return frame
  }

  private static func acknowledgingAllReplies(_ body: [UInt8]) -> [UInt8] {
    guard let request = try? Request(decodingAll: body),
      case .session(let session, let sequence, _) = request.identity, sequence > .zero
    else { return body }
    return Request(.session(session, sequence, firstIncomplete: sequence), request.command)
      .encoded()
  }
}
