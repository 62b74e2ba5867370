import RoostBase
import RoostWire

/// An etcd watch that resumes after its last revision, like the watches of etcd's Go client.
struct SimulatedEtcdWatch {
  /// The index of the watch in ``SimulatedCluster/watches``.
  let index: Int
  /// The first revision that hasn't been received, or zero to start at the latest.
  private(set) var nextRevision: Revision
  /// Whether the node has confirmed the watch on the current stream.
  private(set) var isCreated = false

  /// Registers a watch on a random prefix with the cluster's checkers.
  init(for client: SimulatedHTTPClient, from start: Revision, in cluster: SimulatedCluster) {
    let prefix = ["x", "x", "k", "e"][Int(client.random.below(4))]
    var request = WatchRequest(watch: 0, range: KeyRange(prefix: Array(prefix.utf8)), start: start)
    request.wantsPrevious = client.random.chance(1, in: 2)
    request.excludesPuts = client.random.chance(1, in: 8)
    index = cluster.addWatch(request, of: client.index)
    nextRevision = start
  }

  /// Returns the `WatchRequest` that starts or resumes the watch on a new stream.
  mutating func makeCreateRequest(in cluster: SimulatedCluster) -> ProtobufMessage {
    let watch = cluster.watches[index]
    if watch.isStarted { cluster.hit(.etcdWatchResumed) }
    isCreated = false
    var message = ProtobufMessage()
    message.add(1, bytes: watch.request.range.start)
    message.add(2, bytes: watch.request.range.end ?? [0])
    message.add(3, revision: nextRevision)
    // Filter 0 is NOPUT.
    if watch.request.excludesPuts { message.add(5, integer: 0) }
    message.add(6, flag: watch.request.wantsPrevious)
    return message.wrapped(inField: 1)
  }

  /// Handles a `WatchResponse` that doesn't cancel the watch, returning any violation.
  mutating func handle(
    _ response: ProtobufMessage,
    in cluster: SimulatedCluster
  ) throws(WireError) -> String? {
    let record = cluster.checker.record
    let headerRevision = try response.message(1).revision(3)
    guard isCreated else {
      guard response.flag(3) else { return "received a response before it was created" }
      isCreated = true
      if nextRevision == .zero { nextRevision = Revision(headerRevision.rawValue + 1) }
      guard !cluster.watches[index].isStarted else { return nil }
      return cluster.watches[index].didStart(at: nextRevision, in: record)
    }
    var changes: [WatchEvent.Change] = []
    for event in try response.messages(11) {
      guard let entry = try event.entries(2).first else { throw .invalid("watch event") }
      let change = WatchEvent.Change(isRemoval: event.flag(1), entry: entry)
      let previous =
        cluster.watches[index].request.wantsPrevious
        ? record.entry(of: entry.key, at: Revision(max(entry.modified.rawValue, 1) - 1)) : nil
      guard try event.entries(3).first == previous else {
        return "received the wrong previous entry for the \(change.traceDescription)"
      }
      changes.append(change)
    }
    // A response contains whole revisions. One without events is a progress notification.
    let last = changes.last?.entry.modified ?? headerRevision
    if changes.isEmpty { cluster.hit(.etcdWatchProgressed) }
    nextRevision = max(nextRevision, Revision(last.rawValue + 1))
    return cluster.watches[index].didReceive(changes, through: last, in: record)
  }
}
