import RoostBase
package import RoostWire

/// Builds a state from keys that already have revisions, such as those in an etcd snapshot.
///
/// Add the writes and deletions in revision order, call ``beginLastRevision(_:)`` before those of
/// the store's current revision, and then call ``finish()``. Only that revision stays in the
/// history, so that a watch can start at it.
package struct StateImporter {
  /// The metadata of an imported key.
  package struct Version {
    let created: Revision
    let modified: Revision
    let number: UInt64
    let lease: LeaseNumber

    package init(created: Revision, modified: Revision, number: UInt64, lease: LeaseNumber) {
      self.created = created
      self.modified = modified
      self.number = number
      self.lease = lease
    }
  }

  private var state: ReplicatedState
  private let omitsValues: Bool
  private var nextPosition: UInt64 = 0
  /// The store's current revision, once the changes before it have been added.
  private var lastRevision: Revision?
  /// Whether that revision deletes a key that was compacted away, which a watch couldn't report.
  private var isLastRevisionIncomplete = false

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

  package func hasLease(_ id: LeaseNumber) -> Bool { state.leases.slot(of: id) != nil }

  /// Adds a lease with its full TTL, or returns `false` if its ID is taken or the table is full.
  package mutating func addLease(_ id: LeaseNumber, ttlMilliseconds: UInt64) -> Bool {
    guard state.leases.hasCapacity, !hasLease(id) else { return false }
    let ttl = ttlMilliseconds.millisecondsAsNanoseconds
    let deadline = state.time.adding(nanoseconds: ttl)
    let slot = state.leases.insert(customID: id, seed: 0) { id in
      LeaseRecord(
        id: id,
        ttl: ttl,
        owner: .zero,
        isImplicit: false,
        user: .zero,
        deadline: deadline
      )
    }
    state.leases.update(slot) { $0.isImported = true }
    let timer = Timer(time: deadline, kind: .leaseExpiry, id: state.leases.slots.id(ofSlot: slot))
    state.timers.insert(timer)
    // Members compare state hashes at bootstrap, and those wouldn't otherwise cover the leases.
    state.outputHash = StateHash.mix(StateHash.mix(state.outputHash ^ id.rawValue) ^ ttl)
    return true
  }

  /// Adds a user that has no token, or returns `false` if the user table has no room for it.
  package mutating func addUser(_ name: [UInt8], rules: [UserRule]) -> Bool {
    let change = UserChange.set(name, rules)
    do throws(Failure) { _ = try state.users.apply(change, by: .owner, at: 1, .zero) } catch {
      return false
    }
    state.hash(change)
    return true
  }

  /// Enables authentication, after which only certificates and the admin socket give access.
  package mutating func enableAuth() {
    state.users.enableAuthInNewCluster()
    state.hash(.setAuthEnabled(true, initialAdmin: .none))
  }

  /// Sets a key, replacing any earlier version.
  package mutating func put(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ version: Version
  ) {
    let kept = value.extracting(first: omitsValues ? 0 : value.count)
    guard lastRevision == nil else {
      _ = state.keyspace.putSlowPath(key, kept, lease: version.lease, imported: version)
      return
    }
    let metadata = KeyRecord.Metadata(
      modified: version.modified,
      created: version.created,
      version: version.number,
      lease: version.lease,
      position: nextPosition
    )
    nextPosition += 1
    state.keyspace.tree.set(key, kept, metadata)
  }

  package mutating func remove(_ key: borrowing Span<UInt8>) {
    guard lastRevision == nil else {
      if state.keyspace.remove(key) == nil { isLastRevisionIncomplete = true }
      return
    }
    state.keyspace.tree.remove(key)
  }

  /// Sets the store's current revision, which must be after that of every key so far.
  package mutating func beginLastRevision(_ revision: Revision) {
    let tree = state.keyspace.tree
    let start = [UInt8]()
    tree.visit(from: start.span, to: nil) { record in
      state.keyspace.updateTotals(forRestored: record)
      return true
    }
    lastRevision = revision
    state.keyspace.restartHistory(at: revision.previous, position: nextPosition)
    state.keyspace.begin(at: state.time)
  }

  /// Returns the imported state.
  package mutating func finish() -> ReplicatedState {
    guard let lastRevision else { preconditionFailure("the last revision has not begun") }
    state.keyspace.commitAsOnlyRevision(lastRevision)
    if isLastRevisionIncomplete { state.keyspace.restartHistory(at: lastRevision) }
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
}
