import RoostBase
package import RoostWire

/// Builds a state from keys that already have revisions, such as those in an etcd snapshot.
///
/// Add the writes and deletions in revision order, and then call ``finish(at:)``. Only the newest
/// version of each key is kept.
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
  private let omitsValues: Bool
  private var nextPosition: UInt64 = 0

  /// Creates an importer that adds to a state without keys.
  ///
  /// If `omitsValues` is `true`, the resulting state can only be inspected.
  package init(into state: ReplicatedState, omitsValues: Bool) {
    self.state = state
    self.omitsValues = omitsValues
  }

  /// An upper bound on the footprint of the state so far.
  package var footprint: UInt64 {
    let byteCount = state.memoryByteCount
    return UInt64(byteCount + byteCount / 8 + 64 * state.keyspace.tree.count) + state.storageUsage
  }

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

  /// Sets a key, replacing any earlier version.
  package mutating func put(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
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
    state.keyspace.tree.set(key, value.extracting(first: omitsValues ? 0 : value.count), metadata)
  }

  package mutating func remove(_ key: borrowing Span<UInt8>) { state.keyspace.tree.remove(key) }

  /// Returns the state at `revision`, which must not be before that of any key.
  package func finish(at revision: Revision) -> ReplicatedState {
    var state = self.state
    let (tree, start) = (state.keyspace.tree, [UInt8]())
    tree.visit(from: start.span, to: nil) { record in
      state.keyspace.updateTotals(forRestored: record)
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
    return ReplicatedState(epoch: previousEpoch + 1)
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
