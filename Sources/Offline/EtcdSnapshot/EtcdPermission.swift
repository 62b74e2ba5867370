import RoostStore
import RoostWire
import RoostBase

/// An etcd role's permission for a key or a range of keys.
///
/// Its protobuf fields are the type (1: 0 read, 1 write, 2 both), the key (2), and the end (3).
struct EtcdPermission: Hashable {
  private let type: UInt64
  private let key: [UInt8]
  /// The end of the range, which is empty for a single key and a zero byte if there is no end.
  private let end: [UInt8]

  init?(decoding bytes: [UInt8]) {
    guard let record = EtcdRecord(decoding: bytes), record.integers[1] <= 2 else { return nil }
    type = record.integers[1]
    key = Array(bytes[record.ranges[2]])
    end = Array(bytes[record.ranges[3]])
  }

  /// Returns the rules that grant as much of the permissions as they can, but nothing more.
  ///
  /// `omitted` has the permissions that the rules don't grant in full.
  static func rules(
    for permissions: [EtcdPermission]
  ) -> (rules: [UserRule], omitted: [EtcdPermission]) {
    let readable = outermost(permissions.filter(\.allowsReading).compactMap(\.prefix))
    // A `write` rule also allows reading.
    let writable = outermost(
      permissions.filter { $0.allowsWriting && $0.isCovered(by: readable) }.compactMap(\.prefix)
    )
    let writes = Array(writable.prefix(CommandLimits.maxRulesPerUser))
    let reads = readable.filter { prefix in !writes.contains { prefix.starts(with: $0) } }
      .prefix(CommandLimits.maxRulesPerUser - writes.count)
    let granted = outermost(writes + reads)
    let omitted = permissions.filter { !$0.isCovered(by: $0.allowsWriting ? writes : granted) }
    return (writes.map(UserRule.write) + reads.map(UserRule.read), omitted)
  }

  /// Returns the permission in the words of `etcdctl role grant-permission`.
  func description(quoting quoted: (ArraySlice<UInt8>) -> String) -> String {
    let keys =
      if let prefix {
        "prefix \(quoted(prefix[...]))"
      } else if end.isEmpty {
        "key \(quoted(key[...]))"
      } else {
        "keys from \(quoted(key[...]))" + (end == [0] ? "" : " to \(quoted(end[...]))")
      }
    return "\(["read", "write", "readwrite"][Int(type)]) \(keys)"
  }

  private var allowsReading: Bool { type != 1 }
  private var allowsWriting: Bool { type != 0 }

  private var range: KeyRange {
    guard !end.isEmpty else { return KeyRange(from: key, to: key + [0]) }
    // No key is empty, so etcd starts the range of all keys at a zero byte.
    return KeyRange(from: key == [0] && end == [0] ? [] : key, to: end == [0] ? nil : end)
  }

  /// The prefix that matches exactly the permission's keys and fits in a rule, if there is one.
  private var prefix: [UInt8]? {
    let start = range.start
    // etcd sorts an empty bound last, so a range that starts with one has no keys.
    guard !key.isEmpty, start.count <= CommandLimits.ruleByteCount else { return nil }
    return KeyRange(prefix: start) == range ? start : nil
  }

  /// Returns whether one prefix matches all of the keys, given the result of ``outermost(_:)``.
  private func isCovered(by prefixes: [[UInt8]]) -> Bool {
    let range = self.range
    let count = prefixes.partitionPoint { !range.start.lexicographicallyPrecedes($0) }
    guard count > 0, range.start.starts(with: prefixes[count - 1]) else { return false }
    guard let limit = KeyRange(prefix: prefixes[count - 1]).end else { return true }
    return range.end.map { !limit.lexicographicallyPrecedes($0) } ?? false
  }

  /// Sorts prefixes, and removes those that start with another one.
  private static func outermost(_ prefixes: [[UInt8]]) -> [[UInt8]] {
    prefixes.sorted { $0.lexicographicallyPrecedes($1) }.reduce(into: []) { kept, prefix in
      if !(kept.last.map { prefix.starts(with: $0) } ?? false) { kept.append(prefix) }
    }
  }
}
