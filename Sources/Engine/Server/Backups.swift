import RoostBase
import RoostCodec
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStorage
import RoostStore
import RoostWire

/// Backups that clients are taking: each a copy of the state, from which the client asks part after part of a snapshot's file.
struct Backups: Sendable {
  /// How many may be under way at once: each keeps what was overwritten since.
  static let limit = 2
  /// After how long without a request a client is taken to be gone.
  static let idleTimeout = Duration.seconds(60)

  private struct ActiveBackup: Sendable {
    let id: UInt64
    var stream: SnapshotStream
    /// The part that was given out last, for a client that did not get it.
    var last: [UInt8] = []
    var lastOffset: UInt64 = 0
    var usedAt: Instant
  }

  private var running: [ActiveBackup] = []

  var hasCapacity: Bool { running.count < Self.limit }

  mutating func begin(_ id: UInt64, _ stream: SnapshotStream, now: Instant) {
    running.append(ActiveBackup(id: id, stream: stream, usedAt: now))
  }

  /// The part that begins at `offset`; nil if that backup is not under way.
  mutating func part(of id: UInt64, from offset: UInt64, now: Instant) -> BackupReply? {
    guard let place = running.firstIndex(where: { $0.id == id }) else { return nil }
    running[place].usedAt = now
    if offset != running[place].lastOffset || running[place].last.isEmpty {
      guard offset == UInt64(running[place].stream.byteCount) else { return nil }
      running[place].lastOffset = offset
      running[place].last = running[place].stream.next()
      if running[place].stream.failure != nil {
        running.remove(at: place)
        return .failure(Failure(.unsupported))
      }
    }
    return .part(
      from: offset,
      isLast: running[place].stream.isFinished,
      bytes: running[place].last
    )
  }

  mutating func end(_ id: UInt64) { running.removeAll { $0.id == id } }

  /// Ends those whose clients have fallen silent.
  mutating func expireIdle(now: Instant) {
    running.removeAll { now >= $0.usedAt.advanced(by: Self.idleTimeout) }
  }
}

extension Server {
  /// Answers a client that takes a backup.
  mutating func handleBackup(
    _ body: borrowing Span<UInt8>,
    from client: ClientTicket
  ) throws(WireError) {
    switch try BackupRequest(decodingAll: body) {
    case .begin:
      guard backups.hasCapacity else { return effects.reply(Failure(.busy), to: client) }
      replica.requestCopy(for: client, into: &effects)
    case .part(let id, let offset):
      // It ended without a word, or this node has started anew.
      let reply = backups.part(of: id, from: offset, now: now)
      sendReply((reply ?? .failure(Failure(.alreadyAcknowledged))).encoded().span, to: client)
    case .end(let id):
      backups.end(id)
      sendReply(BackupReply.ended.encoded().span, to: client)
    }
  }

  /// Begins the backups whose copies of the state are there.
  mutating func beginBackups() {
    guard !effects.copies.isEmpty else { return }
    for (client, copy) in effects.copies {
      guard backups.hasCapacity else {
        effects.reply(Failure(.busy), to: client)
        continue
      }
      let id = context.random.next()
      let stream = SnapshotStream(
        SnapshotFileHeader(mark: copy.mark, stateHash: copy.state.stateHash),
        of: settings.cluster,
        from: StateSource(writer: StateEncoder(of: copy.state))
      )
      backups.begin(id, stream, now: now)
      let start = BackupStart(
        id: id,
        revision: copy.state.revision,
        contentByteCount: copy.state.status.keyBytes
      )
      let audited = AuditedRequest(action: "backup", subjects: [])
      finishAudit(audited, reply: Reply.done.encoded().span, to: client)
      log(.info, "a backup of the state after entry \(copy.mark.index) begins")
      sendReply(BackupReply.begun(start).encoded().span, to: client)
    }
    effects.copies.removeAll()
  }
}
