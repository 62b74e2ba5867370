import RoostBase
import RoostCodec
import RoostWire

/// Request IDs, which ensure that a retried write applies at most once.
extension HTTPScope {
  /// The period in which a client may retry with the same `Idempotency-Key`, in milliseconds.
  private static let retryWindow: Int64 = 45_000
  /// The difference between two wall clocks that a UUIDv7 tolerates, in milliseconds.
  private static let clockTolerance: Int64 = 5000
  /// The time for which the store keeps a reply, in milliseconds.
  private static let retention: Int64 = 60_000

  /// Returns a request ID derived from the `Idempotency-Key` header.
  ///
  /// Without the header, the server assigns the ID.
  ///
  /// A UUIDv7 is accepted for `extraWindow` milliseconds after its retry window. Such an attempt
  /// executes again if the cached reply is gone, so that must be harmless, and the caller must
  /// check the reply with ``validateFirstAttempt(at:)``.
  func identity(extraWindow: Int64 = 0) throws(HTTPError) -> RequestIdentity {
    guard let text = head.idempotencyKey else { return .node }
    guard let key = IdempotencyKey(text) else {
      throw HTTPError(
        .invalidIdempotencyKey,
        "Idempotency-Key is not a UUID",
        hint: "create a UUIDv7 for each write"
      )
    }
    let lifetime = UInt64(try attemptLifetime(of: key, extraWindow: extraWindow)) * 1_000_000
    // A UUID's variant sets the top bit of its second half, so `standalone` loses no information.
    let id = OneShotID(high: key.low, low: key.high, fingerprint: head.fingerprint).standalone
    return .oneShot(id, expiry: ClusterTime(context.clusterTime.rawValue &+ lifetime))
  }

  /// Throws unless a reply that was produced at `time` falls within a UUIDv7's retry window.
  ///
  /// A later reply means that the cluster had no record of the key, so an earlier attempt may have
  /// run and been forgotten.
  func validateFirstAttempt(at time: ClusterTime) throws(HTTPError) {
    guard let creationTime = head.idempotencyKey.flatMap({ IdempotencyKey($0) })?.creationTime
    else { return }
    let age = context.wallTime - creationTime
    let replyAge = Int64((max(context.clusterTime, time).rawValue - time.rawValue) / 1_000_000)
    guard age - replyAge <= Self.retryWindow + Self.clockTolerance else {
      throw keyExpired(age: age, limit: Self.retryWindow)
    }
  }

  private func keyExpired(age: Int64, limit: Int64) -> HTTPError {
    timestampError(
      .idempotencyKeyExpired,
      "Idempotency-Key expired: it was created \(age) ms ago (limit \(limit) ms)",
      hint: "check whether an earlier attempt took effect, and check the client's clock"
    )
  }

  /// Returns an error with the node's time, from which a client can correct its next timestamp.
  private func timestampError(_ code: HTTPErrorCode, _ message: String, hint: String) -> HTTPError {
    var error = HTTPError(code, message, hint: hint)
    error.details = [.init("unixTimeSeconds", .number(context.wallTime / 1000))]
    return error
  }

  /// Returns the milliseconds after which this attempt may no longer take effect.
  ///
  /// The store keeps a reply for 60 s. With a UUIDv7 created at time t, no attempt outlives it:
  ///
  /// 1. The first attempt is accepted at t - 5 s or later, so its reply is kept until t + 55 s.
  /// 2. Every attempt expires by t + 50 s on the clock of the node that received it.
  /// 3. The remaining 5 s cover the difference between the clocks of the two nodes.
  ///
  /// Another UUID has no timestamp, so each attempt must be treated as the last of its window.
  private func attemptLifetime(
    of key: IdempotencyKey,
    extraWindow: Int64
  ) throws(HTTPError) -> Int64 {
    guard let creationTime = key.creationTime else { return Self.retention - Self.retryWindow }
    let age = context.wallTime - creationTime
    guard age <= Self.retryWindow else {
      let limit = Self.retryWindow + extraWindow
      guard age <= limit else { throw keyExpired(age: age, limit: limit) }
      return Self.retryWindow
    }
    guard -age <= Self.clockTolerance else {
      throw timestampError(
        .idempotencyKeyInFuture,
        "Idempotency-Key is \(-age) ms in the future (limit \(Self.clockTolerance) ms)",
        hint: "synchronize the clocks"
      )
    }
    return Self.retryWindow - age + Self.clockTolerance
  }
}

/// The UUID in an `Idempotency-Key` header (RFC 9562).
private struct IdempotencyKey {
  let high: UInt64
  let low: UInt64

  /// Parses 32 hexadecimal digits, with or without the standard hyphens and surrounding quotes.
  init?(_ text: String) {
    var digits = Array(text.utf8)
    if digits.first == UInt8(ascii: "\""), digits.last == UInt8(ascii: "\"") {
      digits = Array(digits.dropFirst().dropLast())
    }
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
    high = halves[0]
    low = halves[1]
  }

  /// The Unix time in milliseconds, or `nil` unless the UUID has version 7.
  var creationTime: Int64? {
    let version = high >> 12 & 0xF
    let variant = low >> 62
    return version == 7 && variant == 0b10 ? Int64(high >> 16) : nil
  }
}

extension HTTPRequest {
  /// A nonzero hash of the method, target, preconditions, and body.
  ///
  /// Parameter order and percent-encoding don't affect it. The cluster stores it, so it must not
  /// change between releases. It needn't be cryptographic, because only requests from the same user
  /// are compared, and hashing a large body must not stall the event loop.
  var fingerprint: UInt64 {
    var fields = [head.method.rawValue, head.ifMatch ?? "", head.ifNoneMatch ?? ""].map {
      Array($0.utf8)
    }
    fields += [head.target.path, body]
    // A lock request is canceled by repeating it with this parameter.
    let parameters = head.target.parameters.filter { $0.name != "cancel" }
    for parameter in parameters.sorted(by: { $0.name < $1.name }) {
      fields += [Array(parameter.name.utf8), parameter.value]
    }
    var hash: UInt64 = 0
    func mix(_ word: UInt64) {
      var generator = SplitMix64(seed: hash ^ word)
      hash = generator.next()
    }
    for field in fields {
      mix(UInt64(field.count))
      var input = field.span
      while input.count >= 8, let word = try? input.read(UInt64.self) { mix(word) }
      for byte in field.suffix(field.count % 8) { mix(UInt64(byte)) }
    }
    return max(hash, 1)
  }
}
