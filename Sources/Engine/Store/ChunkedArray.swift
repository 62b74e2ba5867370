/// A copy-on-write array that stores its elements in groups of fixed-size chunks.
///
/// Copying is O(1), and the first write afterward copies only the group list, one group, and one
/// chunk. With a plain array, the first write after a snapshot could copy millions of elements and
/// stall the node.
struct ChunkedArray<Element: Sendable>: Sendable {
  /// The base-2 logarithm of the chunk size.
  ///
  /// Chunks are small because writes after a copy tend to be scattered, and each copies a chunk.
  private static var chunkBits: Int { 6 }
  private static var chunkMask: Int { 63 }
  private static var groupBits: Int { 14 }
  private static var groupMask: Int { 255 }

  private var groups: [[[Element]]] = []
  private(set) var count = 0

  init() {}

  var isEmpty: Bool { count == 0 }

  private static func group(_ index: Int) -> Int { index >> groupBits }

  private static func chunk(_ index: Int) -> Int { index >> chunkBits & groupMask }

  subscript(index: Int) -> Element {
    get {
      groups[Self.group(index)][Self.chunk(index)][index & Self.chunkMask]
    }
    set {
      groups[Self.group(index)][Self.chunk(index)][index & Self.chunkMask] = newValue
    }
  }

  /// Mutates the element at `index` in place.
  mutating func update<Result>(_ index: Int, _ body: (inout Element) -> Result) -> Result {
    body(&groups[Self.group(index)][Self.chunk(index)][index & Self.chunkMask])
  }

  /// Calls `body` with the element at `index` without copying it.
  func withElement<Result>(_ index: Int, _ body: (borrowing Element) -> Result) -> Result {
    body(groups[Self.group(index)][Self.chunk(index)][index & Self.chunkMask])
  }

  mutating func append(_ element: Element) {
    let group = Self.group(count)
    if count & Self.chunkMask == 0 {
      var chunk: [Element] = []
      chunk.reserveCapacity(Self.chunkMask + 1)
      if group == groups.count { groups.append([]) }
      groups[group].append(chunk)
    }
    groups[group][Self.chunk(count)].append(element)
    count += 1
  }

  mutating func removeLast() -> Element {
    precondition(count > 0, "cannot remove the last element of an empty array")
    count -= 1
    let group = Self.group(count)
    let element = groups[group][Self.chunk(count)].removeLast()
    if count & Self.chunkMask == 0 {
      groups[group].removeLast()
      if groups[group].isEmpty { groups.removeLast() }
    }
    return element
  }
}
