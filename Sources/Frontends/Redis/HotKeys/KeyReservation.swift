import RoostBase
import RoostCodec
import RoostWire

/// A worker's place in the cluster-wide line for some keys.
///
/// Optimistic commits favor the leader's clients, whose reads and writes take the least time. A
/// worker that loses a conflict therefore stores a reservation, and Redis batches on every node
/// hold back their commits while an older reservation names one of their keys.
///
/// Reservations affect only the order of commits, never their correctness, so failing to store or
/// remove one is harmless. Each is an expiring key, `redis-turns/NODE-WORKER/CRC/CRC/...`, which
/// has the checksums of the reserved keys in its name. A batch that lists keys also reserves their
/// prefix, as `CRC*LENGTH`, because a steady flow of new keys would otherwise starve it.
struct KeyReservation: Sendable {
  static let prefix = Array("redis-turns/".utf8)
  /// The number of a batch's keys that are reserved or checked for reservations.
  static let maxKeyCount = 64
  static let maxWildcardCount = 8
  /// The longest time for which a node that fails can delay the others, in milliseconds.
  private static let ttlMilliseconds: UInt64 = 1000
  private static let separator = UInt8(ascii: "/")
  private static let star = UInt8(ascii: "*")

  private let namePrefix: [UInt8]
  /// The stored key and the time to renew it, or `nil` if nothing is reserved.
  private var stored: (name: [UInt8], renewAt: Instant)?

  init(_ node: NodeID, worker: UInt64) {
    namePrefix = Self.prefix + "\(node.rawValue)-\(worker)/".utf8
  }

  /// Returns one of `keys` that is reserved ahead of `own`, or by anyone if `own` is `nil`.
  ///
  /// For a key under a reserved prefix, returns the prefix, so that its writers share one worker.
  static func firstReserved(
    of keys: [RedisKey],
    aheadOf own: KeyReservation?,
    _ context: inout CodecContext
  ) -> RedisKey? {
    let entries = context.mirroredKeys
    let ownEntry = own?.stored.flatMap { stored in entries.first { $0.key == stored.name } }
    var checksums: Set<ArraySlice<UInt8>> = []
    for entry in entries where ownEntry.map({ entry.created < $0.created }) ?? true {
      if let own, entry.key.starts(with: own.namePrefix) { continue }
      context.budget.charge(bytes: 16 * entry.key.count)
      checksums.formUnion(entry.key.split(separator: separator).dropFirst(2))
    }
    guard !checksums.isEmpty else { return nil }
    context.budget.charge(keys: keys.count)
    if let key = keys.first(where: { checksums.contains(checksum(of: $0)[...]) }) { return key }
    let lengths = checksums.compactMap { text in
      text.firstIndex(of: star).flatMap { UInt64(digits: text[($0 + 1)...]) }
    }
    for length in Set(lengths).sorted() {
      for key in keys where key.byteCount >= length {
        context.budget.charge(bytes: WorkBudget.keyCost + 2 * key.byteCount)
        let prefix = Array(key.bytes.prefix(Int(length)))
        let wildcard = RedisKey(wildcardFor: prefix)
        if checksums.contains(checksum(of: wildcard)[...]) { return RedisKey(prefix: prefix) }
      }
    }
    return nil
  }

  /// Reserves `keys`, or renews the existing reservation if it is about to expire.
  mutating func hold(_ keys: [RedisKey], now: Instant, _ output: inout CodecOutput) {
    if let stored, now < stored.renewAt { return }
    let name =
      stored?.name ?? namePrefix
      + Array(keys.map(Self.checksum).joined(separator: [Self.separator]))
    stored = (name, now.advanced(by: .milliseconds(Self.ttlMilliseconds / 2)))
    let options = WriteOptions(lifetime: .milliseconds(Self.ttlMilliseconds))
    Self.submit(.put(Put(key: name, value: [], options: options)), &output)
  }

  mutating func release(_ output: inout CodecOutput) {
    if let name = stored.take()?.name { Self.submit(.delete(Delete(key: name)), &output) }
  }

  private static func checksum(of key: RedisKey) -> [UInt8] {
    let bytes = key.bytes
    let digits = Array(String(CRC32C(of: bytes.span).value, radix: 16).utf8)
    return key.isWildcard ? digits + [star] + String(bytes.count).utf8 : digits
  }

  /// Submits a write as the node's owner, under a correlation ID that batches ignore.
  private static func submit(_ operation: Operation, _ output: inout CodecOutput) {
    let credential = output.credential
    output.credential = .owner
    output.appendWrite(.operation(operation), correlationID: 0, retryTimeout: .zero)
    output.credential = credential
  }
}
