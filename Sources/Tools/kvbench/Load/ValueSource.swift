/// Generates fixed-size values from random printable bytes so that they compress poorly.
final class ValueSource {
  private static let offsetCount: UInt64 = 4096

  let byteCount: Int
  private var bytes: [UInt8]
  private var randomState: UInt64
  private var isStamped = false

  init(byteCount: Int, seed: UInt64) {
    self.byteCount = byteCount
    randomState = seed
    var state = seed
    let alphabet = Array("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+/".utf8)
    bytes = (0..<(Int(Self.offsetCount) + byteCount)).map { _ in
      state = state &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
      return alphabet[Int(state >> 58)]
    }
  }

  /// Prefixes subsequent values with `timestamp` as 16 hexadecimal digits, for measuring watch
  /// latency.
  func stamp(_ timestamp: UInt64) {
    isStamped = true
    for index in 0..<min(16, byteCount) {
      let digit = UInt8(truncatingIfNeeded: timestamp >> UInt64(60 - 4 * index)) & 15
      bytes[index] = digit < 10 ? 48 + digit : 87 + digit
    }
  }

  /// Calls `body` with the next value.
  @inline(__always)
  func withNext<Result>(_ body: (UnsafeRawBufferPointer) -> Result) -> Result {
    // Use a different generator than for keys so that keys and values are uncorrelated.
    randomState = randomState &* 6_364_136_223_846_793_005 &+ 1_442_695_040_888_963_407
    let start = isStamped ? 0 : Int(randomState >> 52)
    // SAFETY: The pointer doesn't escape `body`. `start` is less than `offsetCount`, so the value
    // is within bounds.
    return unsafe bytes.withUnsafeBytes { buffer in
      unsafe body(UnsafeRawBufferPointer(rebasing: buffer[start..<(start + byteCount)]))
    }
  }
}
