import RoostBase
import RoostCodec
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStorage
import RoostStore
import RoostWire

/// The remainder of a backup whose state was released, which tells the client why.
private struct CanceledBackup: BackupSource {
  let byteCount: Int
  let failure: SnapshotFailure?
  let isFinished: Bool

  func next(_ budget: inout WorkBudget) -> [UInt8] { [] }
}

/// The backups and etcd snapshots in progress.
///
/// Each backup streams a copy of the state as a snapshot file, which the client fetches in chunks.
struct Backups: Sendable {
  /// The maximum number of concurrent backups.
  ///
  /// A running backup keeps overwritten values in memory.
  static let maxConcurrentBackups = 2
  /// The period of inactivity after which a backup is abandoned.
  static let idleTimeout = Duration.seconds(60)

  /// A chunk that was encoded in the background, and the stream after it.
  struct Chunk: Sendable {
    let id: UInt64
    let offset: UInt64
    let client: ClientTicket
    /// The stream, or `nil` if the request had nothing new to encode.
    let stream: (any BackupSource)?
    let bytes: [UInt8]
  }

  private struct ActiveBackup: Sendable {
    let id: UInt64
    var stream: any BackupSource
    /// The memory that the state used before the oldest copy whose records the backup keeps.
    let stateByteCount: Int
    /// The connection of an etcd client, which can't continue on another one.
    let owner: ConnectionID?
    /// The most recent chunk, cached in case the client retries.
    var lastChunk: [UInt8] = []
    var lastOffset: UInt64 = 0
    var lastUsedAt: Instant
    /// Whether a ``Chunk`` is being encoded from a copy of the stream.
    var isEncoding = false
  }

  private var activeBackups: [ActiveBackup] = []
  /// The number of requests whose ``Chunk`` hasn't come back yet.
  var pendingChunkCount = 0

  var hasCapacity: Bool { activeBackups.count < Self.maxConcurrentBackups }

  mutating func begin(
    _ id: UInt64,
    _ stream: any BackupSource,
    owner: ConnectionID?,
    stateByteCount: Int,
    now: Instant
  ) {
    // A copy of the state keeps the records that earlier copies have retained, even after they end.
    let earlierByteCounts = activeBackups.filter { $0.stream.failure == nil }.map(\.stateByteCount)
    activeBackups.append(
      ActiveBackup(
        id: id,
        stream: stream,
        stateByteCount: earlierByteCounts.reduce(stateByteCount, min),
        owner: owner,
        lastUsedAt: now
      )
    )
  }

  /// Returns the stream if the chunk at `offset` is the next one and isn't being encoded yet.
  mutating func startEncoding(_ id: UInt64, from offset: UInt64) -> (any BackupSource)? {
    guard let index = activeBackups.firstIndex(where: { $0.id == id && !$0.isEncoding }),
      offset == UInt64(activeBackups[index].stream.byteCount)
    else { return nil }
    activeBackups[index].isEncoding = true
    return activeBackups[index].stream
  }

  /// Returns the chunk at `offset`, or `nil` if the backup is unknown or the offset is unexpected.
  mutating func part(
    of id: UInt64,
    from offset: UInt64,
    encoded: Chunk?,
    now: Instant,
    _ budget: inout WorkBudget
  ) throws(SnapshotFailure) -> BackupReply? {
    guard let index = activeBackups.firstIndex(where: { $0.id == id }) else { return nil }
    activeBackups[index].lastUsedAt = now
    if offset != activeBackups[index].lastOffset || activeBackups[index].lastChunk.isEmpty {
      guard offset == UInt64(activeBackups[index].stream.byteCount) else { return nil }
      if activeBackups[index].isEncoding {
        guard let encoded, let stream = encoded.stream else { return .failure(Failure(.busy)) }
        activeBackups[index].isEncoding = false
        activeBackups[index].stream = stream
        activeBackups[index].lastChunk = encoded.bytes
      } else {
        activeBackups[index].lastChunk = activeBackups[index].stream.next(&budget)
      }
      activeBackups[index].lastOffset = offset
      if let reason = activeBackups[index].stream.failure {
        activeBackups.remove(at: index)
        throw reason
      }
    }
    return .part(
      from: offset,
      isLast: activeBackups[index].stream.isFinished,
      bytes: activeBackups[index].lastChunk
    )
  }

  /// Releases the backups that began with a state of less than `byteCount`, so that they fail.
  mutating func cancel(startedBelow byteCount: Int = .max, because reason: String) {
    for index in activeBackups.indices where activeBackups[index].stateByteCount < byteCount {
      let stream = activeBackups[index].stream
      activeBackups[index].isEncoding = false
      activeBackups[index].stream = CanceledBackup(
        byteCount: stream.byteCount,
        failure: .other(reason),
        isFinished: stream.isFinished
      )
    }
  }

  mutating func end(_ id: UInt64) { activeBackups.removeAll { $0.id == id } }

  /// Returns the backups that have exceeded the idle timeout or lost their connection.
  func abandonedIDs(now: Instant, isOpen: (ConnectionID) -> Bool) -> [UInt64] {
    activeBackups.filter { backup in
      if let owner = backup.owner, !isOpen(owner) { return true }
      return !backup.isEncoding && now >= backup.lastUsedAt.advanced(by: Self.idleTimeout)
    }.map(\.id)
  }
}

extension Server {
  /// Handles a request to begin, continue, or end a backup.
  mutating func handleBackup(
    _ body: borrowing Span<UInt8>,
    from client: ClientTicket
  ) throws(WireError) {
    let request = try BackupRequest(decodingAll: body)
    switch request {
    case .begin, .beginLocal:
      discardAbandonedBackups()
      guard backups.hasCapacity else { return effects.reply(Failure(.busy), to: client) }
      if request == .beginLocal {
        replica.requestLocalCopy(for: client, into: &effects)
      } else {
        replica.requestCopy(for: client, into: &effects)
      }
    case .part(let id, let offset):
      // An application's encoding can take any time. Other backups must not wait for a disk thread.
      guard let machine = replica.state.machine, !(machine is OpaqueMachine) else {
        return sendPart(of: id, from: offset, to: client)
      }
      // Jobs run in order, so a repeated request finds the chunk of the first in the cache.
      let stream = backups.startEncoding(id, from: offset)
      let request = StorageRequest.compute { [work = settings.backupPartWork] in
        var stream = stream
        var budget = WorkBudget(limit: work)
        let bytes = stream?.next(&budget) ?? []
        return .encodedBackup(
          Backups.Chunk(id: id, offset: offset, client: client, stream: stream, bytes: bytes)
        )
      }
      backups.pendingChunkCount += 1
      steps.append(.store(request))
    case .end(let id):
      backups.end(id)
      sendReply(BackupReply.ended.encoded().span, to: client)
    }
  }

  mutating func sendPart(
    of id: UInt64,
    from offset: UInt64,
    to client: ClientTicket,
    encoded: Backups.Chunk? = nil
  ) {
    // The backup may have expired or been lost in a restart.
    var budget = WorkBudget(limit: settings.backupPartWork)
    let reply: BackupReply?
    do {
      reply = try backups.part(of: id, from: offset, encoded: encoded, now: now, &budget)
    } catch {
      log(.error, "backup failed: \(error)")
      didFailToEncodeState(error)
      let message = Array(error.description.utf8.prefix(Failure.byteLimit))
      reply = .failure(Failure(.unsupported, bytes: message))
    }
    let connection = ConnectionID(token: client.connection)
    if hasConnection(connection) { charge(budget.spent, to: connection) }
    sendReply((reply ?? .failure(Failure(.alreadyAcknowledged))).encoded().span, to: client)
  }

  mutating func discardAbandonedBackups() {
    for id in backups.abandonedIDs(now: now, isOpen: { hasConnection($0) }) { backups.end(id) }
  }

  /// Starts a repair if a snapshot or backup failed because the state in memory is corrupt.
  mutating func didFailToEncodeState(_ reason: SnapshotFailure) {
    guard case .memoryCorruption = reason, !replica.repairCorruptState(now: now)
    else { return }
    log(.error, "\(reason); restart the node to reload its state from disk, and check its RAM")
  }

  /// Starts a backup for each state copy that the replica has produced.
  mutating func beginBackups() {
    guard !effects.copies.isEmpty else { return }
    for (client, copy) in effects.copies {
      guard backups.hasCapacity else {
        effects.reply(Failure(.busy), to: client)
        continue
      }
      let id = context.random.next()
      let stream = makeStream(of: copy, inEtcdFormat: client.exportsSnapshot)
      let owner = client.exportsSnapshot ? ConnectionID(token: client.connection) : nil
      // The copy also keeps the records that a running save has retained so far.
      let byteCount = replica.stateByteCountBeforeSave ?? copy.state.memoryByteCount
      backups.begin(id, stream, owner: owner, stateByteCount: byteCount, now: now)
      let start = BackupStart(
        id: id,
        revision: copy.state.revision,
        contentByteCount: copy.state.status.keyBytes
      )
      let action = client.exportsSnapshot ? "snapshot.export" : "backup.create"
      recordAction(action, to: client)
      log(
        .info,
        "starting \(client.exportsSnapshot ? "etcd " : "")\(action) at index \(copy.mark.index)"
      )
      sendReply(BackupReply.started(start).encoded().span, to: client)
    }
    effects.copies.removeAll()
  }

  private func makeStream(of copy: SnapshotToSave, inEtcdFormat: Bool) -> any BackupSource {
    guard inEtcdFormat else {
      let encoder = StateEncoder(backupOf: copy.state)
      let header = SnapshotFileHeader(
        metadata: copy.mark,
        stateHash: encoder.stateHash,
        epoch: copy.state.epoch
      )
      return SnapshotStream(header, of: settings.cluster, from: encoder)
    }
    return settings.makeEtcdSnapshot?(copy, settings.cluster)
      ?? CanceledBackup(
        byteCount: 0,
        failure: .other("the node has no etcd exporter"),
        isFinished: true
      )
  }
}
