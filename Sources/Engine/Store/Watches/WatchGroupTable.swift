import RoostBase
import RoostWire

extension WatchTable {
  /// A set of synced watchers that can share a single event because they have the same connection,
  /// range, and options.
  struct WatchGroup: Sendable {
    struct Member: Sendable {
      let watch: UInt64
      let slot: Int
      /// The first revision that hasn't been fully delivered to this member.
      var nextRevision: Revision
    }

    /// The maximum group size, which bounds the cost of notifying a group or marking it unsynced.
    static let memberLimit = 128

    let connection: UInt64
    let credential: Credential
    /// The request shared by all members, apart from its watch ID and start revision.
    let request: WatchRequest
    var members: [Member] = []
    /// Whether the group matches a change in the current round and has yet to be notified.
    var isPending = false

    /// The request without its ID and start revision.
    fileprivate var options: ArraySlice<UInt8> { request.encoded().dropFirst(8).dropLast(8) }

    /// The connection, followed by a checksum of the credential and the options.
    ///
    /// The checksum gives every key the same size. With keys of many sizes, a client could keep
    /// many nearly empty ``RecordAllocator`` segments allocated. A collision only keeps some of
    /// that client's own watches from sharing events.
    fileprivate var key: [UInt8] {
      let shared = credential.encoded() + options
      return connection.bigEndianBytes + UInt64(CRC32C(of: shared.span).value).bigEndianBytes
    }
  }

  /// The watch groups, indexed by key range.
  struct WatchGroupTable: Sendable {
    private var groups = ChunkedArray<WatchGroup?>()
    private var freeIDs: [Int] = []
    private var index = RangeIndex()
    /// An index from grouping keys to the group that is accepting new members.
    private(set) var openGroups = RecordTree()

    init() {}

    var count: Int { index.count }
    /// The exclusive upper bound of the group IDs.
    var idUpperBound: Int { groups.count }

    /// The group with the given ID, or `nil` if it has been removed.
    subscript(groupID: Int) -> WatchGroup? { groups[groupID] }

    /// Adds a watcher to a matching group, creating one if necessary, and returns the group's ID.
    mutating func add(_ watcher: Watcher, in slot: Int) -> Int {
      let member = WatchGroup.Member(
        watch: watcher.id.watch,
        slot: slot,
        nextRevision: watcher.nextRevision
      )
      let group = WatchGroup(
        connection: watcher.id.connection,
        credential: watcher.credential,
        request: watcher.request
      )
      let key = group.key
      if let groupID = openGroups.slot(forKey: key).map({ Int($0) }),
        groups.update(groupID, { $0?.add(member, of: group) ?? false })
      {
        return groupID
      }
      let groupID = freeIDs.popLast() ?? groups.count
      if groupID == groups.count { groups.append(group) } else { groups[groupID] = group }
      groups.update(groupID) { $0?.members.append(member) }
      openGroups.setSlot(UInt32(groupID), forKey: key)
      index.insert(group.request.range, id: groupID)
      return groupID
    }

    /// Removes a watcher from its group, and removes the group if it becomes empty.
    mutating func remove(_ slot: Int, from groupID: Int) {
      let isEmpty = groups.update(groupID) { group in
        group?.members.removeAll { $0.slot == slot }
        group?.members.releaseSpareCapacity()
        return group?.members.isEmpty ?? false
      }
      if isEmpty { remove(groupID) }
    }

    /// Removes and returns a group.
    @discardableResult
    mutating func remove(_ groupID: Int) -> WatchGroup? {
      guard let group = groups[groupID] else { return nil }
      let key = group.key
      if openGroups.slot(forKey: key).map({ Int($0) }) == groupID { openGroups.remove(key.span) }
      index.remove(group.request.range, id: groupID)
      groups[groupID] = nil
      freeIDs.append(groupID)
      return group
    }

    /// Moves a pending group out of the table so that it can be mutated without a copy.
    ///
    /// The caller must return it with ``putBack(_:as:)``.
    mutating func takePending(_ groupID: Int) -> WatchGroup? {
      groups.update(groupID) { group in
        guard group?.isPending == true else { return nil }
        group?.isPending = false
        return group.take()
      }
    }

    mutating func putBack(_ group: WatchGroup, as groupID: Int) { groups[groupID] = group }

    /// Marks a group as pending in the current round and returns whether it was newly marked.
    mutating func markPending(_ groupID: Int) -> Bool {
      groups.update(groupID) { group in
        guard group?.isPending == false else { return false }
        group?.isPending = true
        return true
      }
    }

    /// Visits the groups that watch `key`, in range order.
    ///
    /// - Parameters:
    ///   - key: The key to look up.
    ///   - cursor: The position to resume after, which is valid even if its group has been removed.
    ///   - body: A closure that receives each group's ID and returns `false` to stop.
    /// - Returns: `false` if `body` stopped the iteration.
    func forEach(
      watching key: [UInt8],
      after cursor: RangeIndex.Position? = nil,
      _ body: (Int) -> Bool
    ) -> Bool {
      index.forEach(containing: key, after: cursor, body)
    }

    /// Returns a group's position in the range index, for use as a cursor.
    func position(of groupID: Int) -> RangeIndex.Position? {
      groups[groupID].map { RangeIndex.Position(start: $0.request.range.start, id: groupID) }
    }
  }
}

extension WatchTable.WatchGroup {
  /// Marks the revisions from `oldest` through `revision` as delivered.
  ///
  /// Returns the IDs of the watches that need all of these revisions, and the members that start
  /// partway through them.
  mutating func advance(
    from oldest: Revision,
    through revision: Revision
  ) -> (watches: [UInt64], later: [Member]) {
    var watches: [UInt64] = []
    watches.reserveCapacity(members.count)
    var lateMembers: [Member] = []
    for index in members.indices {
      let member = members[index]
      if member.nextRevision <= oldest {
        watches.append(member.watch)
      } else if member.nextRevision <= revision {
        lateMembers.append(member)
      }
      members[index].nextRevision = max(member.nextRevision, revision.next)
    }
    return (watches, lateMembers)
  }

  /// Adds a member that needs a group like `wanted`, or returns `false` if this one is different or
  /// full.
  fileprivate mutating func add(_ member: Member, of wanted: Self) -> Bool {
    guard members.count < Self.memberLimit, credential == wanted.credential,
      options == wanted.options
    else { return false }
    members.append(member)
    return true
  }
}
