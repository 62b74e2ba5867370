import RoostBase
import RoostWire

/// The key of a cached reply to a one-shot request.
///
///     size  field
///     8     expiry   big-endian, so that keys sort by expiry
///     16    id
///     0, 8  user     omitted if 0
struct OneShotKey: Sendable {
  /// The size of a key without a user.
  static let baseByteCount = 24

  let id: OneShotID
  var expiry: ClusterTime
  /// The sender's user ID, or 0 for anonymous callers and the data directory's owner.
  var user: UserID

  var bytes: [UInt8] {
    var key: [UInt8] = []
    key.reserveCapacity(Self.baseByteCount + 8)
    key.append(littleEndian: expiry.rawValue.byteSwapped)
    key.append(littleEndian: id.high)
    key.append(littleEndian: id.low)
    if user != .zero { user.encode(into: &key) }
    return key
  }

  /// The key in the reply cache's expiry index, which omits the expiry.
  var indexBytes: [UInt8] { Array(bytes[8...]) }
}
