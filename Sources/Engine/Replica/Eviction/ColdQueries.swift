package import RoostBase
package import RoostStore

/// The snapshot in whose file values are looked for.
package struct ValueScanRequest: Equatable, Sendable {
  package let snapshot: LogIndex
  /// Whether memory takes them back; else it leaves them to the file.
  package let isReload: Bool
}

/// Values that the file of a snapshot has as well as memory.
package struct ValueScanResult: Sendable {
  let values: FoundValues
  let file: ValueFile
  /// Whether there are no more.
  let isLast: Bool

  package init(values: FoundValues, file: ValueFile, isLast: Bool) {
    self.values = values
    self.file = file
    self.isLast = isLast
  }
}

/// Values that an answer needs and that would have to be waited for.
package struct ValueRead: Sendable {
  /// The query that waits for them; 0: the next entry does.
  let query: UInt64
  package let values: MissingValues
}

/// Queries that wait for the disk, each alone: they are asked again once it has read what they lacked.
struct ColdQueries: Sendable {
  enum Content: Sendable {
    /// The state was known to be new enough, and only gets newer.
    case confirmed([UInt8])
    /// With the bound that the state has to keep when it is asked again.
    case bounded([UInt8])
  }

  struct ColdQuery: Sendable {
    let client: ClientTicket
    let content: Content
    /// How often the disk was asked: the system may forget what it has read before anybody looks.
    var tries = 0
  }

  /// The last entry that had to wait for values, and whether it still does: nothing is applied then.
  private(set) var heldEntry = LogIndex.zero
  private(set) var holdsEntry = false
  private var waiting: [UInt64: ColdQuery] = [:]
  private var last: UInt64 = 0
  private var ready: [UInt64] = []

  var isEmpty: Bool { waiting.isEmpty }

  mutating func add(_ query: ColdQuery) -> UInt64 {
    last += 1
    waiting[last] = query
    return last
  }

  /// Lets an entry wait for values that its commands look at; what it lacks after that it waits for where it is applied.
  mutating func hold(_ entry: LogIndex, _ values: MissingValues) -> ValueRead {
    heldEntry = entry
    holdsEntry = true
    return ValueRead(query: 0, values: values)
  }

  mutating func didRead(_ query: UInt64) {
    if query == 0 { holdsEntry = false } else { ready.append(query) }
  }

  /// Takes out all that wait.
  mutating func takeAll() -> [ColdQuery] {
    defer { waiting = [:] }
    return waiting.keys.sorted().compactMap { waiting[$0] }
  }

  mutating func takeReady() -> [ColdQuery] {
    guard !ready.isEmpty else { return [] }
    defer { ready = [] }
    return ready.compactMap { waiting.removeValue(forKey: $0) }
  }
}
