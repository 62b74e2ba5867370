import RoostBase
import RoostCodec
import RoostWire

/// Implements the `Snapshot` RPC, which exports the store for `etcdctl snapshot restore`.
///
/// The file contains all keys at a single revision, plus the leases. It omits history and any state
/// that has no etcd equivalent.
struct SnapshotCall: EtcdCall {
  private enum Step: Int { case keys, leases, pages }

  /// The target number of file bytes per response message.
  private static let blobByteCount = 128 << 10
  private static let leasesPerPage: UInt32 = 250

  private var reader: RangeReader?
  private var leases: [LeaseInfo] = []
  private var file: BoltFile?
  private var remainingByteCount = 0
  private var hasher = SHA256()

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
      turn.output.requests[turn.output.requests.count - 1].exportsSnapshot = true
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
      sendNextChunk(&turn)
    case .pages: sendNextChunk(&turn)
    case nil: throw .unexpectedReply
    }
  }

  /// Sends the next chunk of the file, or the SHA-256 digest after the last chunk.
  private mutating func sendNextChunk(_ turn: inout EtcdTurn) {
    let blob = file?.nextChunk(Self.blobByteCount)
    if let blob { hasher.update(with: blob.span) }
    remainingByteCount -= blob?.count ?? 0
    turn.send { output in
      output.append(field: 2, UInt64(max(remainingByteCount, 0)))
      output.append(field: 3, blob ?? hasher.value)
    }
    guard blob != nil else { return turn.end() }
    // Submit a dummy read to yield to the event loop before sending the next chunk.
    turn.submit(.get(Get(key: [0])), .serializable, step: Step.pages.rawValue)
  }

  private func makeFile() -> BoltFile {
    let revision = reader?.revision ?? .zero
    // Sort by mod revision, preserving key order within each revision.
    let unsorted = reader?.entries ?? []
    let entries = unsorted.indices.sorted {
      (unsorted[$0].modified, $0) < (unsorted[$1].modified, $1)
    }
    .map { unsorted[$0] }
    var keys: [(key: [UInt8], value: [UInt8])] = []
    var last: (revision: Revision, subRevision: UInt64) = (.zero, 0)
    for entry in entries {
      last = (entry.modified, entry.modified == last.revision ? last.subRevision + 1 : 0)
      var value: [UInt8] = []
      entry.encodeForEtcd(into: &value)
      keys.append((Self.revisionKey(entry.modified, last.subRevision), value))
    }
    let leases = leases.sorted { $0.id < $1.id }.map { lease in
      var value: [UInt8] = []
      value.append(field: 1, lease.id)
      value.append(field: 2, max(lease.ttl / 1000, 1))
      value.append(field: 3, lease.remaining / 1000)
      return (Self.bigEndian(lease.id), value)
    }
    let compactionKey = Self.revisionKey(revision, 0)
    return BoltFile([
      BoltFile.Bucket(name: Array("key".utf8), entries: keys),
      BoltFile.Bucket(name: Array("lease".utf8), entries: leases),
      BoltFile.Bucket(
        name: Array("meta".utf8),
        entries: [
          (Array("consistent_index".utf8), Self.bigEndian(1)),
          (Array("finishedCompactRev".utf8), compactionKey),
          (Array("scheduledCompactRev".utf8), compactionKey),
          (Array("term".utf8), Self.bigEndian(1)),
        ]
      ),
    ])
  }

  private static func bigEndian(_ value: UInt64) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: value.byteSwapped)
    return bytes
  }

  /// Returns the bbolt key for a change, which consists of its revision and sub-revision.
  private static func revisionKey(_ revision: Revision, _ subRevision: UInt64) -> [UInt8] {
    bigEndian(revision.etcdRevision) + [UInt8(ascii: "_")] + bigEndian(subRevision)
  }
}
