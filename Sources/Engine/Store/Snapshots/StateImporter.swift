import RoostBase
package import RoostWire

/// Builds a state from keys that already have revisions, such as those in an etcd snapshot.
///
/// Add the writes and deletions in revision order, and then call ``finish(at:)``. Only the newest
/// version of each key is kept. Large values stay in the source file, as if they were evicted.
package struct StateImporter {
  /// The metadata of an imported key.
  package struct Version {
    let created: Revision
    let modified: Revision
    let number: UInt64
    let lease: UInt64

    package init(created: Revision, modified: Revision, number: UInt64, lease: UInt64) {
      self.created = created
      self.modified = modified
      self.number = number
      self.lease = lease
    }
  }

  private var state: ReplicatedState
  private let file: ValueFile
  private let minEvictedSize: Int
  private var nextPosition: UInt64 = 0

  /// Creates an importer that adds to a state without keys.
  package init(into state: ReplicatedState, valuesIn file: ValueFile, minEvictedSize: Int) {
    self.state = state
    self.file = file
    self.minEvictedSize = minEvictedSize
  }

  /// The memory used by the keys and small values.
  package var memoryByteCount: Int { state.memoryByteCount }

  package func hasLease(_ id: UInt64) -> Bool { state.leases.slot(of: id) != nil }

  /// Adds a lease with its full TTL, or returns `false` if its ID is taken or the table is full.
  package mutating func addLease(_ id: UInt64, ttlMilliseconds: UInt64) -> Bool {
    guard state.leases.hasCapacity, !hasLease(id) else { return false }
    let ttl = ttlMilliseconds.millisecondsAsNanoseconds
    let deadline = state.time.rawValue.addingSaturating(ttl)
    let slot = state.leases.insert(customID: id, seed: 0) { id in
      LeaseRecord(id: id, ttl: ttl, owner: 0, isImplicit: false, user: 0, deadline: deadline)
    }
    state.leases.update(slot) { $0.isImported = true }
    let timer = Timer(time: deadline, kind: .leaseExpiry, id: state.leases.slots.id(ofSlot: slot))
    state.timers.insert(timer)
    // Members compare state hashes at bootstrap, and those wouldn't otherwise cover the leases.
    state.outputHash = StateHash.mix(StateHash.mix(state.outputHash ^ id) ^ ttl)
    return true
  }

  /// Sets a key to a value that is stored at `offset` in the source file.
  package mutating func put(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    storedAt offset: Int,
    _ version: Version
  ) {
    let metadata = KeyRecord.Metadata(
      modified: version.modified.rawValue,
      created: version.created.rawValue,
      version: version.number,
      lease: version.lease,
      position: nextPosition
    )
    nextPosition += 1
    guard value.count >= minEvictedSize else {
      return state.keyspace.tree.set(key, value, metadata)
    }
    var checksum = CRC32C(of: key)
    checksum.update(with: value)
    remove(key)
    let record = state.keyspace.tree.uniqueAllocator().make(
      key,
      metadata,
      checksum: checksum.value,
      valueByteCount: value.count,
      storedAt: ValueLocation(snapshot: 1, offset: UInt64(offset))
    )
    state.keyspace.tree.update(key) { _ in record }
  }

  package mutating func remove(_ key: borrowing Span<UInt8>) { state.keyspace.tree.remove(key) }

  /// Returns the state at `revision`, which must not be before that of any key.
  package func finish(at revision: Revision) -> ReplicatedState {
    var state = self.state
    let (tree, file, start) = (state.keyspace.tree, self.file, [UInt8]())
    tree.visit(from: start.span, to: nil) { record in
      state.keyspace.updateTotals(forRestored: record)
      if record.isEvicted { state.keyspace.evictedValues.add(record, in: file) }
      return true
    }
    state.resume(at: revision.rawValue, position: nextPosition)
    state.rebuildQuotas()
    return state
  }
}

extension ReplicatedState {
  /// Creates an empty state for data that may have come from a Roost cluster in `previousEpoch`.
  ///
  /// Returns `nil` if no later epoch remains.
  package static func forImport(after previousEpoch: UInt64?) -> ReplicatedState? {
    guard let previousEpoch else { return ReplicatedState() }
    guard ReplicatedState(epoch: previousEpoch).canBeRestored else { return nil }
    var state = ReplicatedState(epoch: previousEpoch + 1)
    // A salvage estimates a lost epoch from the time.
    state.time = ClusterTime(state.epoch * timeJump)
    return state
  }

  /// Raises the revision of a state that has no history, and makes the skipped ones unreadable.
  package mutating func bumpRevision(by count: UInt64) {
    if count > 0 { resume(at: keyspace.revision.addingSaturating(count), position: 0) }
  }

  fileprivate mutating func resume(at revision: UInt64, position: UInt64) {
    keyspace.restartHistory(at: revision, position: position)
    // A request to compact an earlier revision then fails, as it would in etcd.
    if revision > 1 { keyspace.compactOnce(to: revision - 1) }
  }
}
