import RoostBase
import RoostWire

/// An etcd watch that resumes like the watches of etcd's Go client.
///
/// That client continues after its last response, even if an earlier one had a higher revision.
struct SimulatedEtcdWatch {
  /// The index of the watch in ``SimulatedCluster/watches``.
  let index: Int
  /// The revision at which the watch would resume, or zero to start at the latest.
  private(set) var nextRevision: Revision
  /// Whether the node has confirmed the watch on the current stream.
  private(set) var isCreated = false
  private let allowsFragments: Bool
  /// The events of a response whose last fragment hasn't arrived.
  private var changes: [WatchEvent.Change] = []
  private var checker = EtcdWatchChecker()

  /// Registers a watch on a random prefix with the cluster's checkers.
  init(for client: SimulatedHTTPClient, from start: Revision, in cluster: SimulatedCluster) {
    let prefix = ["x", "x", "k", "e"][Int(client.random.below(4))]
    var request = WatchRequest(watch: 0, range: KeyRange(prefix: Array(prefix.utf8)), start: start)
    request.wantsPrevious = client.random.chance(1, in: 2)
    request.wantsProgress = client.random.chance(1, in: 2)
    request.excludesPuts = client.random.chance(1, in: 8)
    request.excludesDeletes = client.random.chance(1, in: 8)
    allowsFragments = client.random.chance(1, in: 4)
    index = cluster.addWatch(request, of: client.index)
    nextRevision = start
  }

  /// The ID in the watch's responses.
  var id: UInt64 { UInt64(index) + 1 }

  /// Returns the `WatchRequest` that starts or resumes the watch on a new stream.
  mutating func makeCreateRequest(in cluster: SimulatedCluster) -> ProtobufMessage {
    let watch = cluster.watches[index]
    if watch.isStarted { cluster.hit(.etcdWatchResumed) }
    isCreated = false
    changes = []
    checker.isResuming = nextRevision != .zero
    var message = ProtobufMessage()
    message.add(1, bytes: watch.request.range.start)
    message.add(2, bytes: watch.request.range.end ?? [0])
    message.add(3, revision: nextRevision)
    message.add(4, flag: watch.request.wantsProgress)
    // Filter 0 is NOPUT, and filter 1 is NODELETE.
    if watch.request.excludesPuts { message.add(5, integer: 0) }
    if watch.request.excludesDeletes { message.add(5, integer: 1) }
    message.add(6, flag: watch.request.wantsPrevious)
    message.add(7, integer: id)
    message.add(8, flag: allowsFragments)
    return message.wrapped(inField: 1)
  }

  /// Handles a `WatchResponse` that doesn't cancel the watch, returning any violation.
  mutating func handle(
    _ response: ProtobufMessage,
    in cluster: SimulatedCluster
  ) throws(WireError) -> String? {
    let headerRevision = try response.message(1).revision(3)
    guard isCreated else {
      guard response.flag(3) else { return "received a response before it was created" }
      return didCreate(at: headerRevision, in: cluster)
    }
    for event in try response.messages(11) {
      guard let entry = try event.entries(2).first else { throw .invalid("watch event") }
      let previous = try event.entries(3).first
      changes.append(WatchEvent.Change(isRemoval: event.flag(1), entry: entry, previous: previous))
    }
    if allowsFragments, response.flag(7) { return nil }
    if let last = changes.last?.entry.modified, headerRevision < last {
      return "received revision \(last) with the header revision \(headerRevision)"
    }
    let record = cluster.checker.record
    if checker.isResuming {
      cluster.watches[index].nextIndex = record.firstIndex(atOrAfter: nextRevision)
    }
    if changes.isEmpty { cluster.hit(.etcdWatchProgressed) }
    let violation =
      changes.isEmpty
      ? checker.check(progress: headerRevision, of: &cluster.watches[index], in: record)
      : checker.check(changes, of: &cluster.watches[index], in: record)
    let next = Revision((changes.last?.entry.modified ?? headerRevision).rawValue + 1)
    defer { nextRevision = next }
    changes = []
    if let violation { return "violated '\(violation.guarantee.rawValue)': \(violation.problem)" }
    return next < nextRevision ? "would resume at \(next), before its start \(nextRevision)" : nil
  }

  private mutating func didCreate(at revision: Revision, in cluster: SimulatedCluster) -> String? {
    isCreated = true
    guard !cluster.watches[index].isStarted else { return nil }
    let start = nextRevision == .zero ? Revision(revision.rawValue + 1) : nextRevision
    // Until its next response, the Go client would resume at this revision, and not after it.
    if nextRevision == .zero { nextRevision = revision }
    return cluster.watches[index].didStart(at: start, in: cluster.checker.record)
  }
}
