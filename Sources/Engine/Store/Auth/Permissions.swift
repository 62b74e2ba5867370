import RoostBase
import RoostWire

/// A set of key or lock name prefixes that can be matched in logarithmic time.
struct PrefixSet: Sendable {
  /// The prefixes in sorted order, without those that another prefix already covers.
  private var prefixes: [[UInt8]] = []

  init(_ unsorted: [[UInt8]] = []) {
    for prefix in unsorted.sorted(by: { KeyRecord.compare($0.span, $1.span) < 0 }) {
      if let last = prefixes.last, Self.starts(prefix.span, with: last) { continue }
      prefixes.append(prefix)
    }
  }

  init(merging sets: [PrefixSet]) { self.init(sets.flatMap(\.prefixes)) }

  func matches(_ name: borrowing Span<UInt8>) -> Bool { indexOfMatch(name) != nil }

  /// Returns the prefix that `name` starts with, or `nil` if there is none.
  func prefix(of name: [UInt8]) -> [UInt8]? { indexOfMatch(name.span).map { prefixes[$0] } }

  /// Returns the first prefix that sorts after `name`, or `nil` if there is none.
  func firstPrefix(after name: [UInt8]) -> [UInt8]? {
    let index = count(through: name.span)
    return index < prefixes.count ? prefixes[index] : nil
  }

  /// Returns whether a single prefix matches every key in the range.
  func covers(_ range: KeyRange) -> Bool {
    guard let prefix = prefix(of: range.start) else { return false }
    if let end = range.end, Self.starts(end.span, with: prefix) { return true }
    guard let prefixEnd = KeyRange(prefix: prefix).end else { return true }
    return range.end.map { KeyRecord.compare($0.span, prefixEnd.span) <= 0 } ?? false
  }

  private func indexOfMatch(_ name: borrowing Span<UInt8>) -> Int? {
    let index = count(through: name) - 1
    return index >= 0 && Self.starts(name, with: prefixes[index]) ? index : nil
  }

  /// Returns the number of prefixes that are less than or equal to `name`.
  private func count(through name: borrowing Span<UInt8>) -> Int {
    prefixes.partitionPoint { KeyRecord.compare($0.span, name) <= 0 }
  }

  private static func starts(_ name: borrowing Span<UInt8>, with prefix: [UInt8]) -> Bool {
    guard name.count >= prefix.count else { return false }
    return KeyRecord.compare(name.extracting(first: prefix.count), prefix.span) == 0
  }
}

/// A user's rules, grouped by kind for permission checks.
struct Permissions: Sendable {
  private(set) var isAdmin = false
  private(set) var canMonitor = false
  private(set) var canBackUp = false
  private(set) var canUseMachine = false
  private(set) var readable = PrefixSet()
  private(set) var writable = PrefixSet()
  private(set) var lockable = PrefixSet()
  /// The lowest value among the `limit` rules of each kind.
  private(set) var limits: [UserRule.Limit: UInt64] = [:]

  init(_ rules: [UserRule] = []) {
    var reads: [[UInt8]] = []
    var writes: [[UInt8]] = []
    var locks: [[UInt8]] = []
    for rule in rules {
      switch rule {
      case .read(let prefix): reads.append(prefix)
      case .write(let prefix): writes.append(prefix)
      case .lock(let prefix): locks.append(prefix)
      case .monitor: canMonitor = true
      // A client needs the status to choose a node, and a backup reveals more than that anyway.
      case .backup:
        canBackUp = true
        canMonitor = true
      case .machine: canUseMachine = true
      case .admin: isAdmin = true
      case .limit(let kind, let value): limits[kind] = min(limits[kind] ?? value, value)
      case .inherit: break
      }
    }
    readable = PrefixSet(reads + writes)
    writable = PrefixSet(writes)
    lockable = PrefixSet(locks)
  }

  /// Creates the permissions that allow whatever any of `parts` allows, without their limits.
  init(merging parts: [Permissions]) {
    isAdmin = parts.contains { $0.isAdmin }
    canMonitor = parts.contains { $0.canMonitor }
    canBackUp = parts.contains { $0.canBackUp }
    canUseMachine = parts.contains { $0.canUseMachine }
    readable = PrefixSet(merging: parts.map(\.readable))
    writable = PrefixSet(merging: parts.map(\.writable))
    lockable = PrefixSet(merging: parts.map(\.lockable))
  }

  var hasRateLimits: Bool { limits[.requests] != nil || limits[.bytes] != nil }
}

extension UserRule {
  /// Returns whether this rule grants everything that `other` grants.
  func allows(_ other: UserRule) -> Bool {
    switch (self, other) {
    case (.admin, _), (.backup, .monitor): true
    case (.monitor, _), (.backup, _), (.machine, _): self == other
    case (.read(let prefix), .read(let requested)), (.write(let prefix), .read(let requested)),
      (.write(let prefix), .write(let requested)), (.lock(let prefix), .lock(let requested)):
      requested.starts(with: prefix)
    default: false
    }
  }
}
