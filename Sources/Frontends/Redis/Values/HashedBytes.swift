/// A byte string that is hashed only once, for use as a dictionary key.
///
/// `[UInt8]` feeds its bytes to the hasher one at a time on every lookup, which is several times
/// slower and would make each lookup's cost depend on the key's length.
struct HashedBytes: Hashable, Sendable {
  let bytes: [UInt8]
  private let cachedHash: Int

  init(_ bytes: [UInt8]) {
    self.bytes = bytes
    var hasher = Hasher()
    // SAFETY: the pointer doesn't escape the closure.
    unsafe bytes.withUnsafeBytes { unsafe hasher.combine(bytes: $0) }
    cachedHash = hasher.finalize()
  }

  /// Creates the value after charging for its hash and for the comparisons of later lookups.
  init(_ bytes: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) {
    try meter.charge(steps: 1, bytes: 2 * bytes.count)
    self.init(bytes)
  }

  static func == (left: HashedBytes, right: HashedBytes) -> Bool {
    left.cachedHash == right.cachedHash && left.bytes == right.bytes
  }

  func hash(into hasher: inout Hasher) { hasher.combine(cachedHash) }
}
