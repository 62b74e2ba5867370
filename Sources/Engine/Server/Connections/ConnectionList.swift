/// A set of connections in insertion order, which removes any of them in constant time.
struct ConnectionList: Sendable {
  private(set) var first: ConnectionID?
  private(set) var last: ConnectionID?
  private var links: [ConnectionID: (previous: ConnectionID?, next: ConnectionID?)] = [:]

  var isEmpty: Bool { links.isEmpty }

  /// Adds a connection, or moves it to the end if it is already in the list.
  mutating func append(_ id: ConnectionID) {
    remove(id)
    links[id] = (last, nil)
    if let last { links[last]?.next = id } else { first = id }
    last = id
  }

  mutating func remove(_ id: ConnectionID) {
    guard let (previous, next) = links.removeValue(forKey: id) else { return }
    if let previous { links[previous]?.next = next } else { first = next }
    if let next { links[next]?.previous = previous } else { last = previous }
    // A dictionary keeps its capacity, which nobody would be charged for.
    if links.count < links.capacity / 8 { links = links.filter { _ in true } }
  }
}
