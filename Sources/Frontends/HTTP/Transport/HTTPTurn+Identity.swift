import RoostBase
import RoostCodec
import RoostWire

/// Request IDs, which ensure that a retried write applies at most once.
extension HTTPTurn {
  /// The retention period for replies to requests that have an `Idempotency-Key`, in nanoseconds.
  ///
  /// The state machine allows at most one minute. This value leaves a margin because the node's
  /// estimate of cluster time may be a few seconds ahead.
  private static let replyRetention: UInt64 = 45_000_000_000

  /// Returns a request ID derived from the `Idempotency-Key` header.
  ///
  /// Without the header, the server assigns the ID.
  ///
  /// Requests with the same `Idempotency-Key` get different IDs if their `scope` differs.
  func identity(scope: [UInt8] = []) throws(HTTPError) -> RequestIdentity {
    guard let key = head.idempotencyKey else { return .node }
    guard var id = OneShotID(uuid: key) else {
      throw HTTPError(.badRequest, "Idempotency-Key is not a UUID", hint: "create one with uuidgen")
    }
    if !scope.isEmpty {
      let digest = SHA256.hash(scope[...]).prefix(8).reduce(0) { $0 << 8 | UInt64($1) }
      id = OneShotID(high: id.high, low: id.low ^ digest)
    }
    let expiry = ClusterTime(context.clusterTime.rawValue &+ Self.replyRetention)
    return .oneShot(id.standalone, expiry: expiry)
  }
}

extension OneShotID {
  /// Parses a UUID of 32 hexadecimal digits, with or without the standard hyphens.
  init?(uuid text: String) {
    var digits = Array(text.utf8)
    if digits.count == 36 {
      for index in [23, 18, 13, 8] {
        guard digits.remove(at: index) == UInt8(ascii: "-") else { return nil }
      }
    }
    guard digits.count == 32 else { return nil }
    var halves: [UInt64] = [0, 0]
    for (index, digit) in digits.enumerated() {
      guard let value = UInt8(hexadecimalDigit: digit) else { return nil }
      halves[index / 16] = halves[index / 16] << 4 | UInt64(value)
    }
    self.init(high: halves[0], low: halves[1])
  }
}
