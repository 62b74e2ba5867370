/// A dictionary in the order of its keys, for state machines with much to keep: a copy costs next to nothing, and so does the
/// first change after it.
///
///     struct Inventory: StateMachine {
///       var stock = SortedMap<String, Int>()
///       var parts: SortedMap<String, Int> { stock }
///       mutating func restore(_ part: SortedMap<String, Int>.Element) { stock[part.key] = part.value }
///       ...
///
/// While a snapshot is written, the machine goes on from a copy. The first change of a `Dictionary` then duplicates all of it,
/// which takes 17 ms for a million numbers, and nothing else happens meanwhile; here it duplicates some hundred entries.
public struct SortedMap<Key: Comparable & Sendable, Value: Sendable>: Sendable {
  /// A key with its value.
  public struct Element: Sendable {
    /// The key.
    public let key: Key
    /// Its value.
    public var value: Value

    /// An entry.
    public init(key: Key, value: Value) {
      self.key = key
      self.value = value
    }
  }

  /// Entries that are copied together, in order and never empty.
  private typealias Chunk = [Element]

  private static var chunkLimit: Int { 256 }
  private static var groupLimit: Int { 256 }

  /// Chunks in groups, so that a change after a copy duplicates a list of groups, one group and one chunk.
  private var groups: [[Chunk]] = []
  /// How many entries there are.
  public private(set) var count = 0

  /// A map without entries.
  public init() {}

  /// Whether there are no entries.
  public var isEmpty: Bool { count == 0 }

  /// The value of a key; nil removes it.
  public subscript(key: Key) -> Value? {
    get {
      guard let position = position(of: key), position.isPresent else { return nil }
      return groups[position.group][position.chunk][position.entry].value
    }
    set {
      if let newValue { set(key, to: newValue) } else { remove(key) }
    }
  }

  /// The value of a key, which may be changed where it lies; if there is none, it is the default.
  public subscript(key: Key, default value: @autoclosure () -> Value) -> Value {
    get { self[key] ?? value() }
    _modify {
      if self[key] == nil { set(key, to: value()) }
      guard let position = position(of: key) else {
        preconditionFailure("a key that was set is there")
      }
      yield &groups[position.group][position.chunk][position.entry].value
    }
  }

  /// Removes a key, and answers its value.
  @discardableResult
  public mutating func remove(_ key: Key) -> Value? {
    guard let position = position(of: key), position.isPresent else { return nil }
    let removed = groups[position.group][position.chunk].remove(at: position.entry)
    count -= 1
    if groups[position.group][position.chunk].isEmpty {
      groups[position.group].remove(at: position.chunk)
      if groups[position.group].isEmpty { groups.remove(at: position.group) }
    }
    return removed.value
  }

  // MARK: Places

  private struct Position {
    var group: Int
    var chunk: Int
    var entry: Int
    var isPresent: Bool
  }

  /// Where a key is, or would be; nil for a map without entries.
  private func position(of key: Key) -> Position? {
    guard !groups.isEmpty else { return nil }
    let group = Self.last(in: groups) { $0[0][0].key <= key }
    let chunk = Self.last(in: groups[group]) { $0[0].key <= key }
    let entries = groups[group][chunk]
    var low = 0
    var high = entries.count
    while low < high {
      let middle = (low + high) / 2
      if entries[middle].key < key { low = middle + 1 } else { high = middle }
    }
    let isPresent = low < entries.count && entries[low].key == key
    return Position(group: group, chunk: chunk, entry: low, isPresent: isPresent)
  }

  /// The last element for which something holds that holds for all before it; the first if it holds for none.
  private static func last<Item>(in items: [Item], where holds: (Item) -> Bool) -> Int {
    var low = 0
    var high = items.count
    while low < high {
      let middle = (low + high) / 2
      if holds(items[middle]) { low = middle + 1 } else { high = middle }
    }
    return Swift.max(low - 1, 0)
  }

  private mutating func set(_ key: Key, to value: Value) {
    guard let position = position(of: key) else {
      groups = [[[Element(key: key, value: value)]]]
      count = 1
      return
    }
    guard !position.isPresent else {
      groups[position.group][position.chunk][position.entry].value = value
      return
    }
    groups[position.group][position.chunk].insert(
      Element(key: key, value: value),
      at: position.entry
    )
    count += 1
    split(position)
  }

  /// Halves a chunk that is full, and then its group if that is.
  private mutating func split(_ position: Position) {
    let chunk = groups[position.group][position.chunk]
    guard chunk.count > Self.chunkLimit else { return }
    // Keys that come in order leave full chunks behind.
    let cut = position.entry == chunk.count - 1 ? chunk.count - 1 : chunk.count / 2
    groups[position.group][position.chunk] = Array(chunk[..<cut])
    groups[position.group].insert(Array(chunk[cut...]), at: position.chunk + 1)
    let group = groups[position.group]
    guard group.count > Self.groupLimit else { return }
    groups[position.group] = Array(group[..<(group.count / 2)])
    groups.insert(Array(group[(group.count / 2)...]), at: position.group + 1)
  }
}

extension SortedMap: Sequence {
  /// Gives the entries in the order of their keys.
  public struct Iterator: IteratorProtocol, Sendable {
    fileprivate let groups: [[[Element]]]
    fileprivate var group = 0
    fileprivate var chunk = 0
    fileprivate var entry = 0

    /// The next entry; nil after the last.
    public mutating func next() -> Element? {
      guard group < groups.count else { return nil }
      let element = groups[group][chunk][entry]
      entry += 1
      guard entry == groups[group][chunk].count else { return element }
      (chunk, entry) = (chunk + 1, 0)
      if chunk == groups[group].count { (group, chunk) = (group + 1, 0) }
      return element
    }
  }

  /// Begins with the least key.
  public func makeIterator() -> Iterator { Iterator(groups: groups) }

  /// The entries from a key on, in order.
  public func entries(from key: Key) -> IteratorSequence<Iterator> {
    var iterator = makeIterator()
    if let position = position(of: key) {
      (iterator.group, iterator.chunk, iterator.entry) = (
        position.group, position.chunk, position.entry
      )
      // The key would stand behind the last of its chunk.
      if position.entry == groups[position.group][position.chunk].count {
        iterator.entry -= 1
        _ = iterator.next()
      }
    }
    return IteratorSequence(iterator)
  }
}

extension SortedMap: Equatable where Value: Equatable {
  /// Compares entries.
  public static func == (left: SortedMap, right: SortedMap) -> Bool {
    left.count == right.count
      && zip(left, right).allSatisfy { $0.key == $1.key && $0.value == $1.value }
  }
}

extension SortedMap.Element: Storable where Key: Storable, Value: Storable {
  /// Appends the length of the key in 4 bytes, and the bytes of both.
  public func encode(into bytes: inout [UInt8]) throws {
    let key = try key.encoded()
    for shift in [0, 8, 16, 24] { bytes.append(UInt8(truncatingIfNeeded: key.count >> shift)) }
    bytes += key
    try value.encode(into: &bytes)
  }

  /// Reads a key and its value.
  public init(decoding bytes: [UInt8]) throws {
    let length = bytes.prefix(4).reversed().reduce(0) { $0 << 8 | Int($1) }
    guard bytes.count >= 4 + length else { throw ValueDecodingError("the key is not whole") }
    key = try Key(decoding: Array(bytes[4..<(4 + length)]))
    value = try Value(decoding: Array(bytes[(4 + length)...]))
  }
}
