import RoostBase
import RoostCodec
import RoostWire

/// Under which identity a change is sent, so that it takes effect at most once.
extension HTTPTurn {
  /// How long after its first sending a change without a key may still take effect: as long as it is repeated, and some
  /// time for clocks that differ.
  private static let clockSkewMargin: UInt64 = 10_000_000_000
  /// How long the answer to a change with a key is kept for those who send it again.
  ///
  /// The state takes a minute at most, and this node's idea of the cluster's time may be some seconds ahead.
  private static let replyRetention: UInt64 = 45_000_000_000

  /// The identity of the request's one change: the client's own if it sent an `Idempotency-Key`, else a new one.
  ///
  /// Requests that have the same key but different scopes get different identities.
  mutating func identity(scope: [UInt8] = []) throws(HTTPError) -> RequestIdentity {
    guard let key = head.idempotencyKey else { return newIdentity() }
    guard var id = OneShotID(uuid: key) else {
      throw HTTPError(.badRequest, "Idempotency-Key is not a UUID", hint: "uuidgen makes one")
    }
    if !scope.isEmpty {
      let digest = SHA256.hash(scope[...]).prefix(8).reduce(0) { $0 << 8 | UInt64($1) }
      id = OneShotID(high: id.high, low: id.low ^ digest)
    }
    return .oneShot(id.standalone, expiry: expiry(after: Self.replyRetention))
  }

  mutating func newIdentity() -> RequestIdentity {
    let id = OneShotID(random: &context.random)
    let repeated = settings.retryTimeout.wholeNanoseconds
    return .oneShot(id, expiry: expiry(after: repeated + Self.clockSkewMargin))
  }

  private func expiry(after nanoseconds: UInt64) -> ClusterTime {
    ClusterTime(context.clusterTime.rawValue &+ nanoseconds)
  }
}

extension OneShotID {
  /// The 128 bits of a UUID: 32 hexadecimal digits, with hyphens where they belong or without any.
  init?(uuid text: String) {
    var digits = Array(text.utf8)
    if digits.count == 36 {
      for place in [23, 18, 13, 8] {
        guard digits.remove(at: place) == UInt8(ascii: "-") else { return nil }
      }
    }
    guard digits.count == 32 else { return nil }
    var halves: [UInt64] = [0, 0]
    for (place, digit) in digits.enumerated() {
      guard let value = UInt8(hexadecimalDigit: digit) else { return nil }
      halves[place / 16] = halves[place / 16] << 4 | UInt64(value)
    }
    self.init(high: halves[0], low: halves[1])
  }
}
