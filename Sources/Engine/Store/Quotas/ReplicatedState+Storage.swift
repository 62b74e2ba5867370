import RoostBase
package import RoostWire

/// The storage quotas and the retention of history.
///
/// Once the live data reaches a quota, commands that would add to it fail. Testing the usage before
/// a command, instead of after it, means that a full store rejects small writes as well as large
/// ones. It also lets one command overshoot the quota.
extension ReplicatedState {
  /// The space that the live keys and the leases take up.
  @inline(__always)
  package var storageUsage: Footprint {
    let leaseCount = UInt64(leases.count)
    var usage = keyspace.footprint
    usage.memory &+= leaseCount &* Footprint.lease.memory
    usage.disk &+= leaseCount &* Footprint.lease.disk
    return usage
  }

  /// The effective quotas, each of which is `UInt64.max` if it isn't known yet.
  package var storageQuota: Footprint { settings.quota }

  /// Whether commands that grow the store are rejected.
  @inline(__always)
  package var isStorageFull: Bool { storageUsage.reaches(settings.quota) }

  /// Returns a setting's value, or 0 if it hasn't been set.
  package func value(of setting: ClusterSetting) -> UInt64 { settings[setting] }

  /// Throws if the store is full or the NOSPACE alarm is active.
  func requireStorageSpace() throws(Failure) {
    if settings.hasNoSpaceAlarm { throw Self.noSpaceAlarmFailure }
    guard isStorageFull else { return }
    throw quotaFailure(isMemory: storageUsage.memory >= settings.quota.memory, usage: storageUsage)
  }

  /// Throws if the keys now take more of an exhausted quota than they did before a command.
  ///
  /// `usage` and `footprint` are the total usage and the keys' footprint before the command. Leases
  /// are left out of the comparison, so that a key's TTL can be replaced while the store is full.
  func requireNoGrowth(since footprint: Footprint, usage: Footprint) throws(Failure) {
    if usage.memory >= settings.quota.memory, keyspace.footprint.memory > footprint.memory {
      throw quotaFailure(isMemory: true, usage: usage)
    }
    if usage.disk >= settings.quota.disk, keyspace.footprint.disk > footprint.disk {
      throw quotaFailure(isMemory: false, usage: usage)
    }
  }

  private func quotaFailure(isMemory: Bool, usage: Footprint) -> Failure {
    let (setting, used, quota): (ClusterSetting, UInt64, UInt64) =
      isMemory
      ? (.memoryQuota, usage.memory, settings.quota.memory)
      : (.diskQuota, usage.disk, settings.quota.disk)
    let message = "\(setting.name) is \(quota) bytes, and \(used) are in use"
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
    settings[setting] = value
    output.reply(.done)
  }

  /// Returns the capacity of a shared table, reduced if the voters have little memory.
  ///
  /// These tables don't count toward the memory quota, so that clients can still open sessions and
  /// acquire locks while the store is full.
  func capacity(of resource: Resource) -> Int {
    let capacity = resource.capacity(in: limits)
    guard let quota = settings.value(of: .defaultMemoryQuota), let cost = resource.quotaPerUnit
    else { return capacity }
    return min(capacity, max(Int(quota), 64 << 20) / cost)
  }

  // MARK: History

  /// The size that the history may currently reach.
  ///
  /// History gives way to live data as the store fills up. A small part remains even in a full
  /// store, because watches and paged reads depend on it.
  package var historyByteLimit: UInt64 { historyByteLimit(raisedBy: 0) }

  /// The size limit including the allowance for recent large revisions, as far as the quotas permit.
  var raisedHistoryByteLimit: UInt64 {
    historyByteLimit(raisedBy: keyspace.holds.isEmpty ? 0 : keyspace.holds.largeRevisionByteCount)
  }

  private func historyByteLimit(raisedBy extra: UInt64) -> UInt64 {
    let quota = settings.quota
    let smallerQuota = min(quota.memory, quota.disk)
    guard smallerQuota < .max else {
      return (settings.value(of: .historySize) ?? limits.historyBytes).addingSaturating(extra)
    }
    let usage = storageUsage
    let free = min(
      quota.memory - min(quota.memory, usage.memory),
      quota.disk - min(quota.disk, usage.disk)
    )
    let size = settings.value(of: .historySize) ?? smallerQuota / 4
    return min(size.addingSaturating(extra), max(free, smallerQuota / 32))
  }

  /// Whether the history exceeds its size limit, in which case every entry compacts part of it.
  package var isHistoryOverLimit: Bool {
    keyspace.historyBytes > raisedHistoryByteLimit && !isOldestChangeHeld
  }

  /// The time to retain history in nanoseconds, and the number of revisions that outlive that time.
  var historyRetention: (age: UInt64, revisions: UInt64) {
    settings.value(of: .historyRetention).map { ($0 * 1_000_000, 0) }
      ?? (limits.historyAge, limits.historyRevisions)
  }

  /// The time at which an idle cluster must compact history to honor a configured retention.
  ///
  /// The deadline includes some slack, so that one entry compacts many changes.
  var historyDeadline: UInt64? {
    guard settings[.historyRetention] > 0, !isOldestChangeHeld, let oldest = oldestChangeTime else {
      return nil
    }
    let age = historyRetention.age
    return oldest.addingSaturating(age + max(age / 16, 1_000_000_000))
  }

  private var oldestChangeTime: UInt64? {
    guard keyspace.changes.count > 0 else { return nil }
    return keyspace.changes.revisionAndTime(of: keyspace.changes.firstPosition).time
  }

  /// Adds the quotas, their usage, the alarms, and the history's limits to a node's status.
  package func describeStorage(in status: inout NodeStatus) {
    let (quota, usage) = (settings.quota, storageUsage)
    status.alarms = alarms
    status[.memoryQuotaBytes] = quota.memory == .max ? 0 : quota.memory
    status[.memoryQuotaUsedBytes] = usage.memory
    status[.diskQuotaBytes] = quota.disk == .max ? 0 : quota.disk
    status[.diskQuotaUsedBytes] = usage.disk
    status[.historyBytes] = keyspace.historyBytes
    status[.historyLimitBytes] = historyByteLimit
    status[.historyRetentionMilliseconds] = historyRetention.age / 1_000_000
    let now = displayTime.rawValue
    status[.historyWindowMilliseconds] = (now - min(now, oldestChangeTime ?? now)) / 1_000_000
    status[.configuredSettings] = ClusterSetting.configurable.reduce(0) { bits, setting in
      settings[setting] == 0 ? bits : bits | 1 << UInt64(setting.rawValue)
    }
  }
}
