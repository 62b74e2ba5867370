package import RoostBase
package import RoostWire

extension KeyRecord {
  /// An allowance for a record's header, alignment, and share of a tree node.
  ///
  /// Changing it changes how log entries are applied, so it doesn't follow the header's layout.
  fileprivate static let overhead = 104

  /// The memory that a live key counts as using.
  ///
  /// This estimate must depend only on the replicated state, and not on how the allocator has
  /// placed the record. Otherwise, the replicas would disagree on whether a write fits.
  @inline(__always)
  var footprint: UInt64 {
    // A second copy of the key is in the index of attached keys, or will be in its tombstone.
    let (copies, extra) = lease == .zero ? (1, tombstoneByteCount) : (2, keyByteCount)
    let bytes = byteCount &+ extra
    // Add an eighth for rounding up to the allocator's size classes, which are that far apart.
    return UInt64(truncatingIfNeeded: copies &* Self.overhead &+ bytes &+ bytes >> 3)
  }

  /// The memory for a tombstone's copy of the key, beyond what the fixed overheads cover.
  @inline(__always)
  var tombstoneByteCount: Int { max(keyByteCount &- 32, 0) }
}

/// The storage quota and the retention of history.
///
/// Once the live data reaches the quota, commands that would add to it fail. Testing the usage
/// before a command, instead of after it, means that a full store rejects small writes as well as
/// large ones. It also lets one command overshoot the quota. Users that aren't admins stop short of
/// the quota, so that an admin can still write.
extension ReplicatedState {
  /// A lease's slot, timer, and entry in the index of client-assigned IDs.
  static let leaseFootprint: UInt64 = 160

  /// The memory that the live keys and the leases count as using, which the quota limits.
  @inline(__always)
  package var storageUsage: UInt64 {
    keyspace.footprint &+ UInt64(leases.count) &* Self.leaseFootprint
  }

  /// The ``storageUsage`` plus the size of the history.
  package var footprint: UInt64 { storageUsage &+ keyspace.historyBytes }

  /// The ``footprint`` plus the most that deleting all keys could add to it.
  ///
  /// Each entry compacts history in proportion to how much it raises this figure. A write raises it
  /// by enough to cover the key's later deletion, and no deletion raises it. A deletion of any size
  /// therefore has no extra compaction to do in its own entry.
  var potentialFootprint: UInt64 {
    let growthPerKey = MVCCStore.changeByteCount - UInt64(KeyRecord.overhead)
    return footprint &+ UInt64(keyspace.tree.liveCount) &* growthPerKey
  }

  /// The effective quota, or `UInt64.max` if it isn't known yet.
  package var storageQuota: UInt64 { settings.quota }

  /// The member whose memory or disk sets the quota, or `nil` if an operator has lowered it.
  package var quotaMember: NodeID? {
    settings.quota == settings[.supportedQuota] ? NodeID(settings[.quotaMember]) : nil
  }

  /// A phrase that says what sets the quota.
  package var quotaSource: String {
    quotaMember.map { "the most that node \($0) has room for" } ?? "set by an admin"
  }

  /// The part of the quota that only admins and the data directory's owner may use.
  package var storageReserve: UInt64 {
    users.isAuthEnabled && settings.quota < .max ? settings.quota / 8 : 0
  }

  /// Whether commands that grow the store are rejected, except perhaps those of admins.
  @inline(__always)
  package var isStorageFull: Bool { storageUsage >= settings.quota - storageReserve }

  /// Returns a setting's value, or 0 if it hasn't been set.
  package func value(of setting: ClusterSetting) -> UInt64 { settings[setting] }

  /// Throws if the store is full for the principal or the NOSPACE alarm is active.
  func requireStorageSpace(for principal: Principal) throws(Failure) {
    if settings.hasNoSpaceAlarm { throw Self.noSpaceAlarmFailure }
    let reserve = mayUseReserves(principal) ? 0 : storageReserve
    if storageUsage >= settings.quota - reserve { throw quotaFailure(storageUsage, reserve) }
  }

  /// Throws if a command made the keys take more memory, although the store had no room for that.
  ///
  /// Leases are left out of the comparison, so that a key's TTL can be replaced while the store is
  /// full. A command that overshoots its user's limit must leave half of the admins' reserve.
  func requireNoGrowth(by execution: borrowing Execution) throws(Failure) {
    guard keyspace.footprint > execution.footprint else { return }
    let reserve = mayUseReserves(execution.context.caller.principal) ? 0 : storageReserve
    let overshoots = reserve > 0 && storageUsage > settings.quota - reserve / 2
    if execution.usage >= settings.quota - reserve || overshoots {
      throw quotaFailure(execution.usage, reserve)
    }
  }

  private func quotaFailure(_ usage: UInt64, _ reserve: UInt64) -> Failure {
    let quota = settings.quota
    let message =
      "storage-quota is \(quota) bytes (\(quotaSource)), and \(usage) are in use"
      + (reserve == 0 ? "" : "; the last \(reserve) are reserved for admins")
    return Failure(.storageQuotaExceeded, detail: quota, bytes: Array(message.utf8))
  }

  mutating func configure(
    _ setting: ClusterSetting,
    to value: UInt64,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard ClusterSetting.configurable.contains(setting) || caller.credential == .owner else {
      throw Failure(.permissionDenied)
    }
    if setting == .storageQuota, let limit = settings.value(of: .supportedQuota), value > limit {
      let member = settings[.quotaMember]
      let message = "storage-quota can't exceed the \(limit) bytes that node \(member) has room for"
      throw Failure(.invalidSetting, detail: limit, bytes: Array(message.utf8))
    }
    settings[setting] = value
    output.reply(.done)
  }

  /// Returns the capacity of a shared table, reduced if the voters have little memory.
  ///
  /// These tables don't count toward the quota, so that clients can still open sessions and
  /// acquire locks while the store is full.
  func capacity(of resource: Resource) -> Int {
    let capacity = resource.capacity(in: limits)
    guard let quota = settings.value(of: .supportedQuota), let cost = resource.quotaPerUnit
    else { return capacity }
    return min(capacity, max(Int(quota), 64 << 20) / cost)
  }

  // MARK: History

  /// The size that the history may currently reach.
  ///
  /// History gives way to live data as the store fills up. A small part remains even in a full
  /// store, because watches and paged reads depend on it.
  package var historyByteLimit: UInt64 { historyByteLimit(raisedBy: 0) }

  /// The size limit plus the allowance for recent large revisions, as far as the quota permits.
  var raisedHistoryByteLimit: UInt64 {
    historyByteLimit(raisedBy: keyspace.holds.isEmpty ? 0 : keyspace.holds.largeRevisionByteCount)
  }

  private func historyByteLimit(raisedBy extra: UInt64) -> UInt64 {
    let quota = settings.quota
    guard quota < .max else {
      return (settings.value(of: .historySize) ?? limits.historyBytes).addingSaturating(extra)
    }
    let size = settings.value(of: .historySize) ?? min(quota / 4, defaultHistorySize)
    return min(size.addingSaturating(extra), max(quota - min(quota, storageUsage), quota / 32))
  }

  /// Half the size of the data, plus room for recent deletions and for writing their keys back.
  ///
  /// This keeps a high write rate from inflating memory, snapshots, and restarts. It doesn't apply
  /// if an operator has asked for more than the default retention time.
  private var defaultHistorySize: UInt64 {
    guard historyRetention.age <= limits.historyAge else { return .max }
    let size = max(limits.minHistoryBytes, storageUsage / 2)
    return size.addingSaturating(2 &* peakUsage.deletedByteCount)
  }

  /// The time at which ``defaultHistorySize`` may stop including room for recent deletions, or
  /// `nil` if the history doesn't need that room.
  var peakUsageDeadline: ClusterTime? {
    guard keyspace.historyBytes > limits.minHistoryBytes else { return nil }
    return peakUsage.deletedByteCount > 0 ? peakUsage.periodEnd : nil
  }

  /// Whether the history exceeds its limit, in which case every entry compacts part of it.
  package var isHistoryOverLimit: Bool {
    keyspace.historyBytes > raisedHistoryByteLimit && !isOldestChangeHeld
  }

  /// The time to retain history in nanoseconds, and the number of revisions that outlive that time.
  var historyRetention: (age: UInt64, revisions: UInt64) {
    settings.value(of: .historyRetention).map { ($0 * 1_000_000, 0) }
      ?? (limits.historyAge, limits.historyRevisions)
  }

  /// The time at which an idle cluster must discard expired or compacted history.
  ///
  /// The deadline includes some slack, so that one entry compacts many changes.
  var historyDeadline: ClusterTime? {
    guard keyspace.changes.count > 0, !isOldestChangeHeld else { return nil }
    let oldest = keyspace.changes.revisionAndTime(of: keyspace.changes.firstPosition)
    guard oldest.revision > keyspace.oldestRevision else {
      return time.adding(nanoseconds: 10_000_000)
    }
    let (age, revisions) = historyRetention
    guard keyspace.revision.revisions(since: oldest.revision) >= revisions else { return nil }
    return oldest.time.adding(nanoseconds: age + max(age / 16, 1_000_000_000))
  }

  private var oldestChangeTime: ClusterTime? {
    guard keyspace.changes.count > 0 else { return nil }
    return keyspace.changes.revisionAndTime(of: keyspace.changes.firstPosition).time
  }

  /// Adds the quota, its usage, the alarms, and the history's limits to a node's status.
  package func describeStorage(in status: inout NodeStatus) {
    status.alarms = alarms
    status[.quotaBytes] = settings.quota == .max ? 0 : settings.quota
    status[.quotaUsedBytes] = storageUsage
    status[.quotaLeaseBytes] = storageUsage - keyspace.footprint
    status[.quotaReserveBytes] = storageReserve
    status[.quotaMember] = quotaMember?.rawValue ?? 0
    status[.historyBytes] = keyspace.historyBytes
    status[.historyLimitBytes] = historyByteLimit
    status[.historyRetentionMilliseconds] = historyRetention.age / 1_000_000
    let window = oldestChangeTime.map { displayTime.nanoseconds(since: $0) } ?? 0
    status[.historyWindowMilliseconds] = window / 1_000_000
    status[.configuredSettings] = ClusterSetting.configurable.reduce(0) { bits, setting in
      settings[setting] == 0 ? bits : bits | 1 << UInt64(setting.rawValue)
    }
  }
}
