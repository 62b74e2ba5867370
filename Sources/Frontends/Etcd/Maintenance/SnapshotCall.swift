import RoostBase
import RoostWire

/// `Snapshot`: the store as a database file of etcd, from which `etcdctl snapshot restore` makes a cluster of etcd.
///
/// It holds every key at one revision, and the leases. History and what etcd knows nothing of stay behind.
struct SnapshotCall: EtcdCall {
  private enum Step: Int { case keys, leases, pages }

  /// What one message carries.
  private static let blobByteCount = 128 << 10
  private static let leasesPerPage: UInt32 = 250

  private var reader: RangeReader?
  private var leases: [LeaseInfo] = []
  private var file: BoltFile?
  private var remainingByteCount = 0
  private var sum = SHA256()

  var heldByteCount: Int { (reader?.byteCount ?? 0) + remainingByteCount }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    var request = RangeRequest()
    (request.key, request.end) = ([0], [0])
    let reader = try RangeReader(request)
    self.reader = reader
    _ = reader.requestNextPage(&turn, step: Step.keys.rawValue)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let reply = try Reply(reply)
    switch Step(rawValue: step) {
    case .keys:
      try reader?.handle(reply)
      guard reader?.requestNextPage(&turn, step: step) != true else { return }
      turn.submit(
        .leases(after: 0, limit: Self.leasesPerPage),
        .serializable,
        step: Step.leases.rawValue
      )
    case .leases:
      guard case .inspection(.leases(let page)) = reply else { throw .unexpectedReply }
      leases += page.filter { !AlarmCall.isAlarm($0.id) }
      if let last = page.last, page.count == Self.leasesPerPage {
        return turn.submit(
          .leases(after: last.id, limit: Self.leasesPerPage),
          .serializable,
          step: step
        )
      }
      let file = makeFile()
      remainingByteCount = file.byteCount
      self.file = file
      reader = nil
      send(&turn)
    case .pages: send(&turn)
    case nil: throw .unexpectedReply
    }
  }

  /// Sends the next pages, or the hash behind the last.
  private mutating func send(_ turn: inout EtcdTurn) {
    let blob = file?.next(Self.blobByteCount)
    if let blob { sum.update(with: blob.span) }
    remainingByteCount -= blob?.count ?? 0
    turn.send { output in
      output.append(field: 2, UInt64(max(remainingByteCount, 0)))
      output.append(field: 3, blob ?? sum.value)
    }
    guard blob != nil else { return turn.end() }
    // The node does other things before the next ones.
    turn.submit(.get(Get(key: [0])), .serializable, step: Step.pages.rawValue)
  }

  private func makeFile() -> BoltFile {
    let revision = reader?.revision ?? .zero
    // They come in the order of keys, which stays that within a revision.
    let found = reader?.entries ?? []
    let entries = found.indices.sorted { (found[$0].modified, $0) < (found[$1].modified, $1) }
      .map { found[$0] }
    var keys: [(key: [UInt8], value: [UInt8])] = []
    var last: (revision: Revision, place: UInt64) = (.zero, 0)
    for entry in entries {
      last = (entry.modified, entry.modified == last.revision ? last.place + 1 : 0)
      var value: [UInt8] = []
      entry.encodeForEtcd(into: &value)
      keys.append((Self.name(entry.modified, last.place), value))
    }
    let leases = leases.sorted { $0.id < $1.id }.map { lease in
      var value: [UInt8] = []
      value.append(field: 1, lease.id)
      value.append(field: 2, max(lease.ttl / 1000, 1))
      value.append(field: 3, lease.remaining / 1000)
      return (Self.bigEndian(lease.id), value)
    }
    let compacted = Self.name(revision, 0)
    return BoltFile([
      BoltFile.Bucket(name: Array("key".utf8), entries: keys),
      BoltFile.Bucket(name: Array("lease".utf8), entries: leases),
      BoltFile.Bucket(
        name: Array("meta".utf8),
        entries: [
          (Array("consistent_index".utf8), Self.bigEndian(1)),
          (Array("finishedCompactRev".utf8), compacted),
          (Array("scheduledCompactRev".utf8), compacted), (Array("term".utf8), Self.bigEndian(1)),
        ]
      ),
    ])
  }

  private static func bigEndian(_ number: UInt64) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: number.byteSwapped)
    return bytes
  }

  /// Under what etcd stores a change: its revision, and its place within that.
  private static func name(_ revision: Revision, _ place: UInt64) -> [UInt8] {
    bigEndian(revision.inEtcd) + [UInt8(ascii: "_")] + bigEndian(place)
  }
}
