import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// The progress of a replica's periodic review of quotas and memory.
struct QuotaReview: Sendable {
  enum Level: Sendable { case normal, nearlyFull, full }

  static let interval = Duration.milliseconds(20)

  var nextReview = Instant(nanoseconds: 0)
  /// The index of this node's last proposal of default quotas, and the term in which it was made.
  var lastProposal = LogPosition.start
  /// The reachable voter that is out of memory, as far as this leader knows.
  var exhaustedVoter: NodeID?
  /// Whether a rise in memory pressure calls for an eviction, however little has been written.
  var needsEviction = false
  /// The highest pressure that has caused an eviction recently, and when that expires.
  var relievedPressure = (level: MemoryPressure.normal, until: Instant(nanoseconds: 0))
  /// The level of usage that was last logged.
  var level = Level.normal
  var nextWarning = Instant(nanoseconds: 0)
}

/// The leader's side of the storage quotas.
extension Replica {
  /// Logs changes in quota usage and, on a leader, reacts to the voters' reports.
  mutating func reviewQuotas(now: Instant, into effects: inout ReplicaEffects) {
    guard now >= quotaReview.nextReview else { return }
    quotaReview.nextReview = now.advanced(by: QuotaReview.interval)
    logQuotaUsage(now: now, into: &effects)
    reviewMemoryPressure(now: now)
    quotaReview.exhaustedVoter = nil
    guard consensus.isLeader else { return }
    let voters = consensus.reports.filter { consensus.membership.isVoter($0.member.id) }
    quotaReview.exhaustedVoter =
      voters.first { member, report in
        report?.isOutOfMemory == true && (member.id == id || consensus.isAlive(member.id, now))
      }?.member.id
    proposeDefaultQuotas(for: voters.map { $0.report?.capacity ?? MemberCapacity() }, now: now)
  }

  /// Schedules one eviction for each rise in memory pressure.
  ///
  /// Evictions normally follow writes, but the leader may be rejecting those.
  private mutating func reviewMemoryPressure(now: Instant) {
    if memoryPressure > quotaReview.relievedPressure.level {
      quotaReview.relievedPressure = (memoryPressure, now.advanced(by: .seconds(30)))
      quotaReview.needsEviction = true
    } else if memoryPressure == .normal {
      quotaReview.needsEviction = false
      if now >= quotaReview.relievedPressure.until { quotaReview.relievedPressure.level = .normal }
    }
    if quotaReview.needsEviction, !snapshotScheduler.isSaving { requestEntryForSnapshot() }
  }

  /// Returns the error for a request that must not be proposed because a voter is out of memory.
  func memoryError(for header: RequestHeader, _ request: borrowing Span<UInt8>) -> Failure? {
    guard let voter = quotaReview.exhaustedVoter, header.mayGrowStore(request) else { return nil }
    return Failure(.outOfMemory, detail: voter.rawValue, bytes: Array("node \(voter)".utf8))
  }

  /// Proposes the default quotas if the voters' capacities have changed.
  ///
  /// Every voter must have enough memory, because running out kills the process. A majority of the
  /// disks is enough, because a member with a full disk only falls behind.
  private mutating func proposeDefaultQuotas(for capacities: [MemberCapacity], now: Instant) {
    let last = quotaReview.lastProposal
    guard consensus.isEstablished, !consensus.isTransferring, hasSpaceToCommit, !capacities.isEmpty,
      last.term != consensus.term || last.index <= applied
    else { return }
    var payload: [UInt8] = []
    let (memory, disks) = (capacities.map(\.memoryByteCount), capacities.map(\.diskByteCount))
    appendChange(of: .defaultMemoryQuota, supportedBy: memory.count, of: memory, to: &payload)
    appendChange(of: .defaultDiskQuota, supportedBy: disks.count / 2 + 1, of: disks, to: &payload)
    guard !payload.isEmpty,
      let position = try? consensus.propose(payload, now: now, into: &raftEffects)
    else { return }
    proposals.didPropose(OpenBatch.Chunk(), at: position)
    quotaReview.lastProposal = position
  }

  /// Appends a request that sets a default quota to the most that `count` voters can hold.
  private func appendChange(
    of setting: ClusterSetting,
    supportedBy count: Int,
    of capacities: [UInt64],
    to payload: inout [UInt8]
  ) {
    let current = state.value(of: setting)
    // A voter that hasn't reported may be the reason for the current quota, and it may come back.
    let unknown = current == 0 ? UInt64.max : current
    let quota = capacities.map { $0 == 0 ? unknown : min($0, setting.maxValue) }
      .sorted(by: >)[count - 1]
    // Ignore small changes, because some file systems report a total size that varies.
    guard quota < .max, max(quota, current) - min(quota, current) > current / 64 else { return }
    let request = Request(.node, .configure(setting, quota)).encoded()
    RequestBatch.append(request.span, of: .owner, to: &payload)
  }

  private mutating func logQuotaUsage(now: Instant, into effects: inout ReplicaEffects) {
    guard now >= quotaReview.nextWarning else { return }
    let (usage, quota) = (state.storageUsage, state.storageQuota)
    let memory = Footprint.percentage(usage.memory, of: quota.memory)
    let disk = Footprint.percentage(usage.disk, of: quota.disk)
    let percentage = max(memory, disk)
    let level: QuotaReview.Level =
      state.isStorageFull
      ? .full : percentage >= Footprint.warningPercentage ? .nearlyFull : .normal
    guard level != quotaReview.level else { return }
    let name = memory >= disk ? "memory" : "disk"
    let summary = "the store uses \(percentage)% of its \(name) quota"
    let consequence =
      level == .full
      ? "; rejecting writes that add data until keys are deleted or the quota is raised"
      : quotaReview.level == .full ? "; resuming writes" : ""
    effects.warnings.append(summary + consequence)
    quotaReview.level = level
    quotaReview.nextWarning = now.advanced(by: .seconds(5))
  }
}
