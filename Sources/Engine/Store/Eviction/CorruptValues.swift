package import RoostBase
import RoostWire
import Synchronization

/// An identifier for one version of a key's value, which is the same on every member.
///
///     size  field
///     2+n   key
///     8     revision that wrote the version
///     4     value length
package struct ValueID: Hashable, Sendable {
  package let key: [UInt8]
  package let revision: UInt64
  package let valueByteCount: Int

  init(_ record: KeyRecord) {
    key = record.key
    revision = record.modified
    valueByteCount = record.valueByteCount
  }
}

extension ValueID: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    key = try input.readShortBytes("key", limit: CommandLimits.keyByteCount)
    revision = try input.read()
    valueByteCount = Int(try input.read(UInt32.self))
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: key)
    output.append(littleEndian: revision)
    output.append(littleEndian: UInt32(valueByteCount))
  }
}

/// A bounded, thread-safe set of evicted values that are corrupt or unreadable.
package final class CorruptValueSet: Sendable {
  /// The maximum total cost of the values in a set, which allows about 60,000 short keys.
  package static let byteLimit = 8 << 20

  private let map = InsertOnlyMap<ValueID>()
  private let byteCount = Atomic(0)

  package init() {}

  // This runs on every turn, and the map's generic atomics aren't specialized.
  package var isEmpty: Bool { byteCount.load(ordering: .acquiring) == 0 }
  /// The values, starting with the one that was found first.
  package var values: [ValueID] { map.values }
  /// Whether further insertions are ignored.
  var isFull: Bool { byteCount.load(ordering: .relaxed) >= Self.byteLimit }

  /// Returns the approximate memory needed to track a value.
  package static func cost(of value: ValueID) -> Int { 128 + value.key.count }

  func insert(_ record: KeyRecord) {
    guard !isFull, map[record.position] == nil else { return }
    let value = ValueID(record)
    map.insert(value, for: record.position)
    byteCount.add(Self.cost(of: value), ordering: .releasing)
  }
}

/// A member's result of looking up a value that is corrupt on another member.
package enum ValueCopy: Hashable, Sendable {
  /// The value, which matched this member's checksum.
  case intact([UInt8])
  /// This member's copy is also corrupt, or it hasn't applied the write yet.
  case unavailable
  /// The version was overwritten and then compacted.
  case compacted
}

extension MVCCStore {
  /// Returns a retained version and the position of the change that superseded it, if any.
  fileprivate func locate(_ id: ValueID) -> (record: KeyRecord, successor: UInt64?)? {
    guard let newest = tree.find(id.key.span) else { return nil }
    var work = WorkBudget.unlimited
    let (record, successor) = changes.locateVersion(of: newest, at: id.revision, &work)
    guard let record, !record.isTombstone, record.modified == id.revision,
      record.valueByteCount == id.valueByteCount
    else { return nil }
    return (record, successor)
  }

  fileprivate mutating func repair(_ id: ValueID, with value: [UInt8]) -> Bool {
    guard let (old, successor) = locate(id), old.isEvicted, old.matchesValue(value) else {
      return false
    }
    let new = tree.make(id.key.span, value.span, old.metadata)
    if let successor {
      changes.replacePrevious(at: successor, with: new)
    } else {
      tree.update(id.key.span) { _ in new }
      if new.position >= changes.firstPosition {
        changes.replaceRecord(at: new.position, with: new)
      }
    }
    evictedValues.remove(old)
    tree.uniqueAllocator().deallocate(old)
    return true
  }
}

/// The repair interface used by the replica.
extension ReplicatedState {
  /// Removes and returns the corrupt values found since the last call, starting with the earliest.
  ///
  /// If the result isn't empty, discard the results of all reads since the last call.
  package mutating func takeCorruptValues() -> [ValueID] {
    keyspace.evictedValues.takeCorruptValues()
  }

  /// Returns whether the version is retained and its value is stored only on disk.
  package func isEvicted(_ id: ValueID) -> Bool { keyspace.locate(id)?.record.isEvicted ?? false }

  /// Looks up a version and verifies its checksum, even if the value is in memory.
  package func copy(of id: ValueID) -> ValueCopy {
    guard let record = keyspace.locate(id)?.record else {
      return id.revision <= keyspace.revision ? .compacted : .unavailable
    }
    guard !record.isEvicted else {
      return keyspace.evictedValues.verifiedValue(of: record).map { .intact($0) } ?? .unavailable
    }
    let value = record.value
    return record.matchesValue(value) ? .intact(value) : .unavailable
  }

  /// Puts an evicted value back in memory, which doesn't change the state hash.
  ///
  /// - Returns: `false` if the version isn't evicted or `value` doesn't match its checksum.
  package mutating func repair(_ id: ValueID, with value: [UInt8]) -> Bool {
    keyspace.repair(id, with: value)
  }
}
