import RoostBase
import RoostWire

/// Implements the `Watch` RPC, which multiplexes watches over one stream.
struct WatchCall: EtcdCall {
  /// The maximum number of bytes to buffer for one revision before splitting it across messages.
  private static let messageByteLimit = 8 << 20
  /// The number of bytes buffered by a connection's calls at which smaller revisions are split too.
  ///
  /// This is more than the calls can hold for any other purpose.
  private static let connectionByteLimit = 192 << 20

  private struct Watch: Sendable {
    let id: Int64
    /// Whether the watch reports only future changes instead of replaying history.
    var startsAtLatest = false
    var notifiesProgress = false
    /// Whether the client accepts a revision that is split across several messages.
    var allowsFragments = false
    /// Whether the watch is waiting for this node to apply the client's earlier writes.
    var isAwaitingBarrier = false
    /// Whether the `created` response has been sent to the client.
    var isCreated = false
    /// Events that arrived before the server confirmed the watch.
    var pendingEvents: [EncodedWatchEvent] = []
    /// The encoded changes of a partially received revision.
    var bufferedChanges: [[UInt8]] = []
    var bufferedByteCount = 0
    /// This watch's part of the buffered bytes, which it shares with other watches.
    var heldByteCount = 0
  }

  private enum Step: Sendable {
    case readBarrier(UInt32, KeyRange, CreateRequest)
    case creation(UInt32)
    case cancellation(Int64)
    case progress
  }

  private struct CreateRequest: Sendable {
    var request = RangeRequest()
    var startRevision: Int64 = 0
    var notifiesProgress = false
    /// The filter types as a bit set.
    var filters: UInt64 = 0
    var wantsPrevious = false
    var id: Int64 = 0
    var allowsFragments = false
  }

  private enum StreamRequest: Sendable {
    case create(CreateRequest)
    case cancel(Int64)
    case progress
  }

  private var watches: [UInt32: Watch] = [:]
  /// Internal watch IDs, keyed by client-visible watch ID.
  private var internalIDs: [Int64: UInt32] = [:]
  private var lastInternalID: UInt32 = 0
  private var nextID: Int64 = 0
  private var pendingSteps: [Int: Step] = [:]
  private var lastStep = 0

  private(set) var heldByteCount = 0

  // MARK: Client requests

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request = try EtcdError.decoding(message) { (input) throws(WireError) in
      try Self.decodeRequest(&input)
    }
    switch request {
    case .create(let createRequest)?: try create(createRequest, &turn)
    case .cancel(let id)?:
      guard let internalID = internalIDs[id], let watch = watches[internalID] else { return }
      if watch.isAwaitingBarrier { return confirmCancellation(id, internalID, &turn) }
      turn.cancelWatch(internalID, step: registerStep(.cancellation(id)))
    case .progress?: turn.submit(.progress, step: registerStep(.progress))
    case nil: break
    }
  }

  private static func decodeRequest(_ input: inout Span<UInt8>) throws(WireError) -> StreamRequest?
  {
    var request: StreamRequest?
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1:
        request = .create(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try decodeCreateRequest(&nested)
          }
        )
      case 2:
        request = .cancel(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            var id: Int64 = 0
            while let (fieldNumber, wireType) = try nested.readTag() {
              if fieldNumber == 1 {
                id = try nested.readSigned(wireType)
              } else {
                try nested.skip(wireType)
              }
            }
            return id
          }
        )
      case 3:
        try input.skip(wireType)
        request = .progress
      default: try input.skip(wireType)
      }
    }
    return request
  }

  private static func decodeCreateRequest(
    _ input: inout Span<UInt8>
  ) throws(WireError) -> CreateRequest {
    var createRequest = CreateRequest()
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1: createRequest.request.key = try input.readFieldBytes(wireType)
      case 2: createRequest.request.end = try input.readFieldBytes(wireType)
      case 3: createRequest.startRevision = try input.readSigned(wireType)
      case 4: createRequest.notifiesProgress = try input.readUnsigned(wireType) != 0
      case 5 where wireType == .bytes:
        createRequest.filters |= try input.readMessage(wireType, maxFieldCount: nil) {
          (nested) throws(WireError) in
          guard nested.count <= ProtobufSize.maxFieldCount else { throw .invalid("watch filters") }
          var filters: UInt64 = 0
          while !nested.isEmpty { filters |= 1 << (try nested.readVarint()) }
          return filters
        }
      case 5: createRequest.filters |= 1 << (try input.readUnsigned(wireType))
      case 6: createRequest.wantsPrevious = try input.readUnsigned(wireType) != 0
      case 7: createRequest.id = try input.readSigned(wireType)
      case 8: createRequest.allowsFragments = try input.readUnsigned(wireType) != 0
      default: try input.skip(wireType)
      }
    }
    return createRequest
  }

  private mutating func registerStep(_ step: Step) -> Int {
    lastStep = lastStep % 0xFFFF + 1
    pendingSteps[lastStep] = step
    return lastStep
  }

  private mutating func create(
    _ createRequest: CreateRequest,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard createRequest.id == 0 || internalIDs[createRequest.id] == nil else {
      return reject("mvcc: duplicate watch ID provided on the WatchStream", &turn)
    }
    var request = createRequest.request
    if request.key.isEmpty { request.key = [0] }
    guard let range = try request.keys.range else {
      return reject("mvcc: watcher range is empty", &turn)
    }
    while createRequest.id == 0, internalIDs[nextID] != nil { nextID += 1 }
    var watch = Watch(id: createRequest.id == 0 ? nextID : createRequest.id)
    if createRequest.id == 0 { nextID += 1 }
    watch.startsAtLatest = createRequest.startRevision <= 0
    watch.isAwaitingBarrier = !watch.startsAtLatest && turn.isLagging
    watch.notifiesProgress = createRequest.notifiesProgress
    watch.allowsFragments = createRequest.allowsFragments
    lastInternalID &+= 1
    watches[lastInternalID] = watch
    internalIDs[watch.id] = lastInternalID
    if watch.isAwaitingBarrier {
      // Wait for this node to catch up by submitting a linearizable read and ignoring the result.
      turn.submit(
        .get(Get(key: [0])),
        step: registerStep(.readBarrier(lastInternalID, range, createRequest))
      )
    } else {
      startWatch(lastInternalID, range, createRequest, &turn)
    }
  }

  private mutating func startWatch(
    _ internalID: UInt32,
    _ range: KeyRange,
    _ createRequest: CreateRequest,
    _ turn: inout EtcdTurn
  ) {
    guard watches[internalID] != nil else { return }
    watches[internalID]?.isAwaitingBarrier = false
    turn.watch(
      internalID,
      range,
      from: Revision(etcdRevision: createRequest.startRevision),
      step: registerStep(.creation(internalID))
    ) { request in
      request.excludesPuts = createRequest.filters & 1 != 0
      request.excludesDeletes = createRequest.filters & 2 != 0
      request.wantsPrevious = createRequest.wantsPrevious
      request.wantsProgress = createRequest.notifiesProgress
    }
  }

  private func reject(_ reason: String, _ turn: inout EtcdTurn) {
    send(-1, at: nil, &turn) { output in
      output.append(field: 3, true)
      output.append(field: 4, true)
      output.append(field: 6, reason)
    }
  }

  // MARK: Native replies

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    switch pendingSteps.removeValue(forKey: step) {
    case .readBarrier(let internalID, let range, let createRequest)?:
      _ = try Reply(reply)
      startWatch(internalID, range, createRequest, &turn)
    case .creation(let internalID)?:
      guard let reply = try? Reply(decodingAll: reply) else { throw .unexpectedReply }
      try didCreate(internalID, reply, &turn)
    case .cancellation(let id)?:
      if let internalID = internalIDs[id] { confirmCancellation(id, internalID, &turn) }
    case .progress?:
      // All events before revision `next` have already been sent.
      guard case .watching(let next) = try Reply(reply) else { throw .unexpectedReply }
      send(-1, at: Revision(next.rawValue - 1), &turn) { _ in }
    case nil: break
    }
  }

  private mutating func didCreate(
    _ internalID: UInt32,
    _ reply: Reply,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard let watch = watches[internalID] else { return }
    let appendCreatedFlag: (inout [UInt8]) -> Void = { $0.append(field: 3, true) }
    switch reply {
    case .watching(let startRevision):
      // The watch will deliver every change after the revision in the header.
      let headerRevision = watch.startsAtLatest ? Revision(startRevision.rawValue - 1) : nil
      send(watch.id, at: headerRevision, &turn, appendCreatedFlag)
      watches[internalID]?.isCreated = true
      watches[internalID]?.pendingEvents = []
      for encodedEvent in watch.pendingEvents { deliver(encodedEvent, internalID, &turn) }
    case .failure(let failure) where failure.code == .compacted:
      send(watch.id, at: nil, &turn, appendCreatedFlag)
      terminateWatch(internalID, compactRevision: Revision(failure.detail), &turn)
    case .failure(let failure): throw EtcdError(failure)
    default: throw .unexpectedReply
    }
  }

  private mutating func confirmCancellation(
    _ id: Int64,
    _ internalID: UInt32,
    _ turn: inout EtcdTurn
  ) {
    removeWatch(internalID)
    send(id, at: nil, &turn) { $0.append(field: 4, true) }
  }

  private mutating func removeWatch(_ internalID: UInt32) {
    guard let watch = watches.removeValue(forKey: internalID) else { return }
    internalIDs[watch.id] = nil
    heldByteCount -= watch.heldByteCount
  }

  /// Cancels a watch after compaction and reports the oldest revision that is still available.
  private mutating func terminateWatch(
    _ internalID: UInt32,
    compactRevision: Revision,
    _ turn: inout EtcdTurn
  ) {
    guard let id = watches[internalID]?.id else { return }
    removeWatch(internalID)
    var header = turn.header()
    // Revision 0 in the header tells the client that the server initiated the cancellation.
    header.revision = 0
    turn.send { output in
      header.encode(into: &output)
      output.append(field: 2, UInt64(bitPattern: id))
      output.append(field: 4, true)
      // A compact revision of zero means that the user lost permission to read the range.
      if compactRevision > .zero { output.append(field: 5, compactRevision.etcdRevision) }
      let reason =
        compactRevision > .zero ? EtcdError.compacted : EtcdError(Failure(.permissionDenied))
      output.append(field: 6, reason.message)
    }
  }

  private func send(
    _ id: Int64,
    at revision: Revision?,
    _ turn: inout EtcdTurn,
    _ body: (inout [UInt8]) -> Void
  ) {
    let header = turn.header(revision)
    turn.send { output in
      header.encode(into: &output)
      output.append(field: 2, UInt64(bitPattern: id))
      body(&output)
    }
  }

  // MARK: Events

  mutating func handleEvent(
    _ encodedEvent: EncodedWatchEvent,
    for internalID: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard watches[internalID]?.isCreated == true else {
      watches[internalID]?.pendingEvents.append(encodedEvent)
      return
    }
    deliver(encodedEvent, internalID, &turn)
  }

  private mutating func deliver(
    _ encodedEvent: EncodedWatchEvent,
    _ internalID: UInt32,
    _ turn: inout EtcdTurn
  ) {
    if let compactRevision = encodedEvent.compactedBelow {
      return terminateWatch(internalID, compactRevision: compactRevision, &turn)
    }
    guard var watch = watches.removeValue(forKey: internalID) else { return }
    defer { watches[internalID] = watch }
    let changes = encodedEvent.changes
    if encodedEvent.hasMore, !watch.allowsFragments,
      watch.bufferedByteCount + changes.count <= Self.messageByteLimit,
      turn.connectionByteCount < Self.connectionByteLimit
    {
      let share = changes.count / encodedEvent.watchCount + 8
      watch.bufferedChanges.append(changes)
      watch.bufferedByteCount += changes.count
      watch.heldByteCount += share
      heldByteCount += share
      return
    }
    guard watch.notifiesProgress || watch.bufferedByteCount > 0 || !changes.isEmpty else { return }
    var start = turn.header(encodedEvent.revision).encoded
    start.append(field: 2, UInt64(bitPattern: watch.id))
    start.append(field: 7, encodedEvent.hasMore && watch.allowsFragments)
    turn.send(chunks: [start] + watch.bufferedChanges + [changes])
    heldByteCount -= watch.heldByteCount
    (watch.bufferedChanges, watch.bufferedByteCount, watch.heldByteCount) = ([], 0, 0)
  }

  // MARK: Cancellation

  mutating func cancel(_ turn: inout EtcdTurn) {
    turn.abandonedWatches = watches.keys.sorted()
    watches = [:]
    internalIDs = [:]
  }
}
