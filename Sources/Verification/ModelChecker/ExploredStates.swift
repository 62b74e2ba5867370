/// An insert-only hash table from 64-bit keys to IDs, using linear probing.
///
/// Keys are already hashes, so their low bits select the bucket.
struct ExploredTable {
  private var keys: [UInt64]
  private var values: [UInt32]
  private var mask: Int
  private(set) var count = 0

  init(capacity: Int = 1 << 10) {
    keys = Array(repeating: 0, count: capacity)
    values = Array(repeating: 0, count: capacity)
    mask = capacity - 1
  }

  subscript(key: UInt64) -> UInt32? {
    let key = key == 0 ? 1 : key
    var bucket = Int(truncatingIfNeeded: key) & mask
    while keys[bucket] != 0 {
      if keys[bucket] == key { return values[bucket] }
      bucket = (bucket + 1) & mask
    }
    return nil
  }

  /// Inserts a key, which must not already be present.
  mutating func add(_ key: UInt64, _ value: UInt32) {
    if count * 4 >= keys.count * 3 { grow() }
    let key = key == 0 ? 1 : key
    var bucket = Int(truncatingIfNeeded: key) & mask
    while keys[bucket] != 0 { bucket = (bucket + 1) & mask }
    keys[bucket] = key
    values[bucket] = value
    count += 1
  }

  private mutating func grow() {
    var larger = ExploredTable(capacity: keys.count * 2)
    for bucket in keys.indices where keys[bucket] != 0 { larger.add(keys[bucket], values[bucket]) }
    self = larger
  }
}

/// The set of visited state hashes, with each state's parent and the action that produced it.
struct ExploredStates {
  private var keys = [UInt64](repeating: 0, count: 1 << 16)
  private var mask: Int { keys.count - 1 }
  private var parents: [UInt32] = []
  private var actions: [UInt32] = []

  var count: Int { parents.count }

  /// The approximate memory usage, in bytes.
  var byteCount: Int { keys.count * 8 + (parents.capacity + actions.capacity) * 4 }

  /// Inserts a state and returns its ID, or `nil` if it was already visited.
  mutating func insert(_ hash: UInt64, parent: UInt32, action: UInt32) -> UInt32? {
    if count * 4 >= keys.count * 3 { grow() }
    let key = hash == 0 ? 1 : hash
    var bucket = Int(truncatingIfNeeded: key) & mask
    while keys[bucket] != 0 {
      if keys[bucket] == key { return nil }
      bucket = (bucket + 1) & mask
    }
    keys[bucket] = key
    let id = UInt32(truncatingIfNeeded: parents.count)
    parents.append(parent)
    actions.append(action)
    return id
  }

  /// Returns the actions that lead from the initial state to `state`.
  func path(to state: UInt32) -> [UInt32] {
    var path: [UInt32] = []
    var state = Int(state)
    while state > 0 {
      path.append(actions[state])
      state = Int(parents[state])
    }
    return path.reversed()
  }

  private mutating func grow() {
    let old = keys
    keys = Array(repeating: 0, count: old.count * 2)
    for key in old where key != 0 {
      var bucket = Int(truncatingIfNeeded: key) & mask
      while keys[bucket] != 0 { bucket = (bucket + 1) & mask }
      keys[bucket] = key
    }
  }
}

/// A FIFO queue of states to expand, which frees memory as it drains.
struct ExploredQueue {
  private static let chunkCapacity = 1 << 18

  private var chunks: [[UInt32]] = []
  private var firstChunk = 0
  private var readOffset = 0
  private(set) var count = 0

  var byteCount: Int { (chunks.count - firstChunk) * Self.chunkCapacity * 4 }

  /// Appends a length-prefixed record.
  mutating func append(_ record: [UInt32]) {
    if chunks.isEmpty || chunks[chunks.count - 1].count + record.count >= Self.chunkCapacity {
      var chunk: [UInt32] = []
      chunk.reserveCapacity(Self.chunkCapacity)
      chunks.append(chunk)
    }
    let last = chunks.count - 1
    chunks[last].append(UInt32(record.count))
    chunks[last].append(contentsOf: record)
    count += 1
  }

  /// Moves the oldest record into `record`, or returns `false` if the queue is empty.
  mutating func removeFirst(into record: inout [UInt32]) -> Bool {
    guard count > 0 else { return false }
    if readOffset == chunks[firstChunk].count {
      chunks[firstChunk] = []
      firstChunk += 1
      readOffset = 0
    }
    let length = Int(chunks[firstChunk][readOffset])
    record.removeAll(keepingCapacity: true)
    record.append(contentsOf: chunks[firstChunk][(readOffset + 1)...(readOffset + length)])
    readOffset += length + 1
    count -= 1
    return true
  }
}
