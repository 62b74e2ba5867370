import RoostBase
import RoostWire

extension WatchTable {
  /// Watchers of one connection that keep up and want the same: they are told together, by one event that names them all.
  struct WatchGroup: Sendable {
    struct Member: Sendable {
      let watch: UInt64
      let slot: Int
      /// The first revision that it has not been told wholly.
      var next: UInt64
    }

    /// More form another group, so that one is told, or left behind, in a short time.
    static let memberLimit = 128

    let connection: UInt64
    let credential: Credential
    /// What all of them want; its number and its start are those of one of them.
    let request: WatchRequest
    var members: [Member] = []
    /// Whether the round under way concerns it.
    var isTouched = false

    /// What those who may be told together have in common.
    fileprivate var key: [UInt8] {
      let number = 8
      let wish = request.encoded().dropFirst(number).dropLast(number)
      return connection.bigEndianBytes + credential.encoded() + wish
    }
  }

  /// All groups, found by their ranges.
  struct WatchGroupTable: Sendable {
    private var groups = ChunkedArray<WatchGroup?>()
    private var free: [Int] = []
    private var index = RangeIndex()
    /// By what their watchers have in common: the group that takes one more.
    private var open = RecordTree()

    init() {}

    /// How many there are.
    var count: Int { index.count }
    /// All numbers of groups are below it.
    var limit: Int { groups.count }

    /// A group that there is, or none any more.
    subscript(number: Int) -> WatchGroup? { groups[number] }

    /// Lets a watcher join those who want the same; answers its group.
    mutating func add(_ watcher: Watcher, in slot: Int) -> Int {
      let member = WatchGroup.Member(watch: watcher.id.watch, slot: slot, next: watcher.next)
      let group = WatchGroup(
        connection: watcher.id.connection,
        credential: watcher.credential,
        request: watcher.request
      )
      let key = group.key
      if let number = open.slot(under: key).map({ Int($0) }),
        groups.update(number, { $0?.add(member) ?? false })
      {
        return number
      }
      let number = free.popLast() ?? groups.count
      if number == groups.count { groups.append(group) } else { groups[number] = group }
      _ = groups.update(number) { $0?.add(member) }
      open.setSlot(UInt32(number), under: key)
      index.insert(group.request.range, id: number)
      return number
    }

    /// Takes a watcher out of its group, which ends with the last one.
    mutating func remove(_ slot: Int, from number: Int) {
      let isEmpty = groups.update(number) { group in
        group?.members.removeAll { $0.slot == slot }
        return group?.members.isEmpty ?? false
      }
      if isEmpty { remove(number) }
    }

    /// Ends a group; answers who belonged to it.
    @discardableResult
    mutating func remove(_ number: Int) -> WatchGroup? {
      guard let group = groups[number] else { return nil }
      let key = group.key
      if open.slot(under: key).map({ Int($0) }) == number { open.remove(key.span) }
      index.remove(group.request.range, id: number)
      groups[number] = nil
      free.append(number)
      return group
    }

    /// Ends all groups; answers them.
    mutating func removeAll() -> [WatchGroup] {
      let all = (0..<groups.count).compactMap { groups[$0] }
      self = WatchGroupTable()
      return all
    }

    /// Takes out a group that the round under way concerns, which ``putBack(_:as:)`` must follow; it is not copied.
    mutating func takeTouched(_ number: Int) -> WatchGroup? {
      groups.update(number) { group in
        guard group?.isTouched == true else { return nil }
        group?.isTouched = false
        return group.take()
      }
    }

    mutating func putBack(_ group: WatchGroup, as number: Int) { groups[number] = group }

    /// Lets the round under way concern a group; answers whether it did not do so before.
    mutating func touch(_ number: Int) -> Bool {
      groups.update(number) { group in
        guard group?.isTouched == false else { return false }
        group?.isTouched = true
        return true
      }
    }

    /// Shows the groups that watch `key`, in their order, until `body` answers false.
    ///
    /// - Parameters:
    ///   - key: The key.
    ///   - last: Only what comes after that place is shown, whether it is still there or not.
    ///   - body: Is given a group's number.
    /// - Returns: Whether all were shown.
    func forEach(
      around key: [UInt8],
      after last: RangeIndex.Position? = nil,
      _ body: (Int) -> Bool
    ) -> Bool {
      index.forEach(around: key, after: last, body)
    }

    /// Where a group stands in their order.
    func position(of number: Int) -> RangeIndex.Position? {
      groups[number].map { RangeIndex.Position(start: $0.request.range.start, id: number) }
    }
  }
}

extension WatchTable.WatchGroup {
  /// Notes that all up to `revision` is told now, of which the first is of the revision `oldest`.
  ///
  /// - Returns: The watches that want all of it, and the members that want only what is of their `next` revision or later.
  mutating func advance(
    from oldest: UInt64,
    through revision: UInt64
  ) -> (watches: [UInt64], later: [Member]) {
    var watches: [UInt64] = []
    watches.reserveCapacity(members.count)
    var later: [Member] = []
    for place in members.indices {
      let member = members[place]
      if member.next <= oldest {
        watches.append(member.watch)
      } else if member.next <= revision {
        later.append(member)
      }
      members[place].next = max(member.next, revision + 1)
    }
    return (watches, later)
  }

  /// Lets one more in, if there is room.
  fileprivate mutating func add(_ member: Member) -> Bool {
    guard members.count < Self.memberLimit else { return false }
    members.append(member)
    return true
  }
}
