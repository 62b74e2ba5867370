import RoostWire

/// A key's TTL, within the range that the cluster grants.
struct RedisTTL: Hashable, Sendable {
  static let minMilliseconds: UInt64 = 100
  static let maxMilliseconds = CommandLimits.maxKeyTTL

  let milliseconds: UInt64

  init(clamping milliseconds: UInt64) {
    self.milliseconds = min(max(milliseconds, Self.minMilliseconds), Self.maxMilliseconds)
  }
}
