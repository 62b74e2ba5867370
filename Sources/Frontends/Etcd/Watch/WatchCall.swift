import RoostBase
import RoostCodec
import RoostHTTP
import RoostWire

/// Implements the `Watch` RPC, which multiplexes watches over one stream.
///
/// An error that concerns one watch cancels that watch and leaves the stream open.
struct WatchCall: EtcdCall {
  /// The maximum number of bytes to buffer for one revision.
  ///
  /// A larger revision is sent by a ``RevisionWriter``.
  private static let revisionByteLimit = 4 << 20
  /// The number of bytes buffered by a connection's calls at which no revision is buffered.
  private static let connectionByteLimit = 16 << 20
  /// The maximum size of one response's changes, which leaves room for the other fields.
  private static let maxChangesByteCount = Int(Int32.max) - 128
  /// The maximum number of unanswered progress requests, beyond which they are merged.
  private static let maxProgressRequests = 256
  private static let progressRetryDelay = Duration.milliseconds(100)
  private static let tooManyWatches = "roost: too many watches for this connection, user, or node"
  private static let progressStep = RevisionWriter.step + 1

  /// A revision of which only some fragments have arrived.
  private struct PartialRevision: Sendable {
    let revision: Revision
    /// The encoded changes, or `nil` if they were discarded.
    var chunks: [[UInt8]]? = []
    var byteCount = 0
    /// The size of the changes in JSON, which is measured only if the transport uses JSON.
    var jsonByteCount = 0
  }

  /// The memory of the events that watches have buffered.
  ///
  /// Any one of the watches that share an event keeps all of it allocated, so an event is counted
  /// once, until no watch buffers anything.
  private struct BufferedEvents: Sendable {
    private(set) var byteCount = 0
    private var referenceCount = 0
    private var last: (id: UInt64, revision: Revision) = (0, .zero)

    mutating func retain(_ event: EncodedWatchEvent) {
      byteCount += 48 + ((event.id, event.revision) == last ? 0 : event.changes.capacity)
      referenceCount += 1
      last = (event.id, event.revision)
    }

    mutating func release(count: Int) {
      referenceCount -= count
      if referenceCount == 0 { self = Self() }
    }
  }

  private struct Watch: Sendable {
    let id: Int64
    let range: KeyRange
    let options: CreateRequest
    /// The newest revision when the client asked for the watch.
    let requestedAt: Revision
    /// Whether the watch is waiting for this node to apply the client's earlier writes.
    var isAwaitingBarrier = false
    /// Whether the `created` response has been sent to the client.
    var isCreated = false
    /// Events that arrived before the server confirmed the watch.
    var pendingEvents: [EncodedWatchEvent] = []
    var partial: PartialRevision?

    /// The memory of the range's bounds, which `options` shares.
    var boundsByteCount: Int { 96 + range.start.count + (range.end?.count ?? 0) }
  }

  private enum Step: Sendable {
    case readBarrier(UInt32)
    case creation(UInt32)
    case cancellation(UInt32)
  }

  private struct CreateRequest: Sendable {
    var key: [UInt8] = []
    var end: [UInt8] = []
    var startRevision: Int64 = 0
    var notifiesProgress = false
    /// The filter types as a bit set.
    var filters: UInt64 = 0
    var wantsPrevious = false
    var id: Int64 = 0
    /// Whether the client accepts a revision that is split across several messages.
    var allowsFragments = false

    func configure(_ request: inout WatchRequest) {
      request.excludesPuts = filters & 1 != 0
      request.excludesDeletes = filters & 2 != 0
      request.wantsPrevious = wantsPrevious
      request.wantsProgress = notifiesProgress
    }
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
  private var lastStep = 0xFFFF
  /// The number of progress requests that the native request in flight will answer.
  private var submittedProgressCount = 0
  /// The number of progress requests that need another native request.
  private var waitingProgressCount = 0
  /// The highest revision of the events and periodic notifications that the stream has delivered.
  private var deliveredRevision = Revision.zero
  private var writer: RevisionWriter?
  /// The pending events of a new watch that must wait for the writer.
  private var postponedEvents: ArraySlice<(event: EncodedWatchEvent, internalID: UInt32)> = []

  private var boundsByteCount = 0
  private var buffered = BufferedEvents()
  private(set) var timerDeadline = Instant.distantFuture

  var isWritingMessage: Bool { writer != nil }
  var heldByteCount: Int { buffered.byteCount }

  var retainedByteCount: Int { boundsByteCount + tableByteCount + 32 * pendingSteps.capacity }

  /// The memory of the dictionaries of watches, which have a third more buckets than capacity.
  private var tableByteCount: Int { watches.capacity * (MemoryLayout<Watch>.stride + 16) / 3 * 4 }

  // MARK: Client requests

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let request = try EtcdError.decoding(message, Self.decodeRequest)
    switch request {
    case .create(let createRequest)?: create(createRequest, &scope)
    case .cancel(let id)?:
      guard let internalID = internalIDs[id], let watch = watches[internalID] else { return }
      if watch.isAwaitingBarrier { return confirmCancellation(internalID, &scope) }
      scope.cancelWatch(internalID, step: registerStep(.cancellation(internalID)))
    case .progress?:
      waitingProgressCount = min(waitingProgressCount + 1, Self.maxProgressRequests)
      requestProgress(&scope)
    case nil: break
    }
  }

  private static func decodeRequest(_ input: inout Span<UInt8>) throws(WireError) -> StreamRequest?
  {
    var request: StreamRequest?
    while let (fieldNumber, wireType) = try input.readTag() {
      switch fieldNumber {
      case 1:
        request = .create(try input.readMessage(wireType, decodeCreateRequest))
      case 2:
        request = .cancel(
          try input.readMessage(wireType) { (nested) throws(WireError) in
            try ProtobufFields(decoding: &nested).signed(1)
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
      case 1: createRequest.key = try input.readFieldBytes(wireType)
      case 2: createRequest.end = try input.readFieldBytes(wireType)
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
    lastStep = lastStep < 0xFFFF ? lastStep + 1 : Self.progressStep + 1
    pendingSteps[lastStep] = step
    return lastStep
  }

  private mutating func create(_ createRequest: CreateRequest, _ scope: inout EtcdScope) {
    guard createRequest.startRevision >= 0 else {
      return reject(because: EtcdError.compacted.message, &scope)
    }
    guard createRequest.id == 0 || internalIDs[createRequest.id] == nil else {
      return reject(because: "mvcc: duplicate watch ID provided on the WatchStream", &scope)
    }
    let keys: EtcdKeys
    do throws(EtcdError) {
      keys = try EtcdKeys(
        createRequest.key.isEmpty ? [0] : createRequest.key,
        end: createRequest.end
      )
    } catch {
      return reject(because: error.message, &scope)
    }
    guard let range = keys.range else {
      return reject(because: "mvcc: watcher range is empty", &scope)
    }
    // A full table doubles, and wouldn't shrink again if the server then rejected the watch.
    guard watches.count < watches.capacity || tableByteCount <= scope.context.freeStateByteCount
    else {
      return reject(because: Self.tooManyWatches, &scope)
    }
    while createRequest.id == 0, internalIDs[nextID] != nil { nextID += 1 }
    let id = createRequest.id == 0 ? nextID : createRequest.id
    var watch = Watch(
      id: id,
      range: range,
      options: createRequest,
      requestedAt: scope.currentRevision
    )
    if createRequest.id == 0 { nextID += 1 }
    watch.isAwaitingBarrier = createRequest.startRevision > 0 && scope.isLagging
    lastInternalID &+= 1
    watches[lastInternalID] = watch
    boundsByteCount += watch.boundsByteCount
    internalIDs[id] = lastInternalID
    guard watch.isAwaitingBarrier else { return startWatch(lastInternalID, &scope) }
    // Wait for this node to catch up with a linearizable read that every user may make.
    scope.submit(Query.status, step: registerStep(.readBarrier(lastInternalID)))
  }

  private mutating func startWatch(_ internalID: UInt32, _ scope: inout EtcdScope) {
    guard let watch = watches[internalID] else { return }
    watches[internalID]?.isAwaitingBarrier = false
    scope.watch(
      internalID,
      watch.range,
      from: Revision(UInt64(clamping: watch.options.startRevision)),
      step: registerStep(.creation(internalID)),
      watch.options.configure
    )
  }

  private func reject(_ id: Int64 = -1, because reason: String, _ scope: inout EtcdScope) {
    send(id, at: nil, &scope) { output in
      output.append(field: 3, true)
      output.append(field: 4, true)
      output.append(field: 6, reason)
    }
  }

  // MARK: Progress

  private mutating func requestProgress(_ scope: inout EtcdScope) {
    guard submittedProgressCount == 0, waitingProgressCount > 0 else { return }
    submittedProgressCount = waitingProgressCount
    waitingProgressCount = 0
    timerDeadline = .distantFuture
    scope.submit(.progress, step: Self.progressStep)
  }

  /// Answers the submitted progress requests, or keeps them until the watches have caught up.
  private mutating func handleProgress(
    _ reply: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let count = submittedProgressCount
    submittedProgressCount = 0
    do throws(EtcdError) {
      guard case .watching(let next) = try Reply(reply) else { throw .unexpectedReply }
      // Clients resume all watches from `next`, so wait while one of them starts later.
      scope.context.budget.charge(steps: watches.count)
      guard watches.values.allSatisfy({ $0.options.startRevision <= next.rawValue }) else {
        throw .futureRevision
      }
      #if INJECTED_BUGS
      if scope.context.injectedBug == .progressGoesBackward { deliveredRevision = .zero }
      #endif
      // Newer events can overtake the reply to a request that was submitted in the middle of the
      // server's turn. Timers fire before a turn applies entries, so the next reply is current.
      guard next > deliveredRevision else { return retryProgress(count, at: scope.context.now) }
      // All events before revision `next` have already been sent.
      for _ in 0..<count { send(-1, at: Revision(next.rawValue - 1), &scope) { _ in } }
      requestProgress(&scope)
    } catch {
      guard [.tooManyRequests, .timedOut, .noLeader, .futureRevision].contains(error) else {
        throw error
      }
      retryProgress(count, at: scope.context.now.advanced(by: Self.progressRetryDelay))
    }
  }

  private mutating func retryProgress(_ count: Int, at deadline: Instant) {
    waitingProgressCount = min(waitingProgressCount + count, Self.maxProgressRequests)
    timerDeadline = deadline
  }

  mutating func handleTimer(_ scope: inout EtcdScope) { requestProgress(&scope) }

  // MARK: Native replies

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    if step == RevisionWriter.step { return try writePage(reply, &scope) }
    if step == Self.progressStep { return try handleProgress(reply, &scope) }
    guard let step = pendingSteps.removeValue(forKey: step) else { return }
    guard let reply = try? Reply(decodingAll: reply) else { throw .unexpectedReply }
    switch step {
    case .readBarrier(let internalID):
      guard case .failure(let failure) = reply else { return startWatch(internalID, &scope) }
      try failCreation(internalID, failure, &scope)
    case .creation(let internalID): try didCreate(internalID, reply, &scope)
    case .cancellation(let internalID): confirmCancellation(internalID, &scope)
    }
  }

  private mutating func didCreate(
    _ internalID: UInt32,
    _ reply: Reply,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard let watch = watches[internalID] else {
      // The server retried the creation after the client canceled the watch.
      if case .watching = reply { scope.cancelWatch(internalID) }
      return
    }
    switch reply {
    case .watching(let startRevision):
      // The watch will deliver every change after the revision in the header.
      let startsAtLatest = watch.options.startRevision <= 0
      sendCreated(
        internalID,
        at: startsAtLatest ? Revision(startRevision.rawValue - 1) : nil,
        &scope
      )
      watches[internalID]?.pendingEvents = []
      postponedEvents += watch.pendingEvents.map { ($0, internalID) }
      deliverPostponedEvents(&scope)
    case .failure(let failure) where failure.code == .compacted:
      sendCreated(internalID, at: nil, &scope)
      terminateWatch(internalID, compactRevision: Revision(failure.detail), &scope)
    case .failure(let failure): try failCreation(internalID, failure, &scope)
    // The client canceled the watch before it started, and that reply comes next.
    case .done: break
    default: throw .unexpectedReply
    }
  }

  /// Rejects one watch, or throws if the failure applies to the entire stream.
  private mutating func failCreation(
    _ internalID: UInt32,
    _ failure: Failure,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard let id = watches[internalID]?.id else { return }
    let error = EtcdError(failure)
    if error.code == .permissionDenied {
      // etcd checks permissions before it assigns an ID.
      if watches[internalID]?.options.id == 0, nextID == id + 1 { nextID = id }
      reject(because: "rpc error: code = PermissionDenied desc = \(error.message)", &scope)
    } else if failure.code == .limitReached || failure.code == .quotaExceeded {
      reject(id, because: Self.tooManyWatches, &scope)
    } else {
      guard error == .tooManyRequests else { throw error }
      reject(id, because: error.message, &scope)
    }
    removeWatch(internalID)
  }

  private mutating func sendCreated(
    _ internalID: UInt32,
    at revision: Revision?,
    _ scope: inout EtcdScope
  ) {
    guard let watch = watches[internalID], !watch.isCreated else { return }
    watches[internalID]?.isCreated = true
    send(watch.id, at: revision, &scope) { $0.append(field: 3, true) }
  }

  private mutating func confirmCancellation(_ internalID: UInt32, _ scope: inout EtcdScope) {
    guard let id = watches[internalID]?.id else { return }
    sendCreated(internalID, at: nil, &scope)
    removeWatch(internalID)
    send(id, at: nil, &scope) { $0.append(field: 4, true) }
  }

  private mutating func removeWatch(_ internalID: UInt32) {
    guard let watch = watches.removeValue(forKey: internalID) else { return }
    internalIDs[watch.id] = nil
    boundsByteCount -= watch.boundsByteCount
    buffered.release(count: watch.pendingEvents.count + (watch.partial?.chunks?.count ?? 0))
  }

  /// Cancels a watch after compaction and reports the oldest revision that is still available.
  private mutating func terminateWatch(
    _ internalID: UInt32,
    compactRevision: Revision,
    _ scope: inout EtcdScope
  ) {
    guard let id = watches[internalID]?.id else { return }
    removeWatch(internalID)
    // Revision 0 in the header tells the client that the server initiated the cancellation.
    send(id, at: .zero, &scope) { output in
      output.append(field: 4, true)
      // A compact revision of zero means that the user lost permission to read the range.
      guard compactRevision == .zero else {
        return output.append(field: 5, compactRevision.rawValue)
      }
      output.append(field: 6, EtcdError(Failure(.permissionDenied)).message)
    }
  }

  private func send(
    _ id: Int64,
    at revision: Revision?,
    _ scope: inout EtcdScope,
    _ body: (inout [UInt8]) -> Void
  ) {
    let header = scope.header(revision)
    scope.send { output in
      header.encode(into: &output)
      output.append(field: 2, UInt64(bitPattern: id))
      body(&output)
    }
  }

  // MARK: Events

  /// Returns whether a watch's next event would be sent as a message of its own.
  func isBetweenRevisions(_ internalID: UInt32) -> Bool {
    watches[internalID].map { $0.isCreated && $0.partial == nil } ?? false
  }

  /// Returns whether a revision already existed when a watch asked for it.
  func isHistory(_ revision: Revision, for internalID: UInt32) -> Bool {
    watches[internalID].map { $0.options.startRevision > 0 && revision <= $0.requestedAt } ?? false
  }

  mutating func handleEvent(
    _ encodedEvent: EncodedWatchEvent,
    for internalID: UInt32,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard watches[internalID]?.isCreated != false else {
      watches[internalID]?.pendingEvents.append(encodedEvent)
      return buffered.retain(encodedEvent)
    }
    deliver(encodedEvent, internalID, &scope)
  }

  private mutating func deliver(
    _ encodedEvent: EncodedWatchEvent,
    _ internalID: UInt32,
    _ scope: inout EtcdScope
  ) {
    if let compactRevision = encodedEvent.compactedBelow {
      return terminateWatch(internalID, compactRevision: compactRevision, &scope)
    }
    // Take the watch out of the table, so that appending to its chunks doesn't copy them.
    guard var watch = watches.removeValue(forKey: internalID) else { return }
    deliveredRevision = max(deliveredRevision, encodedEvent.revision)
    let isWholeRevision = watch.partial == nil && !encodedEvent.hasMore
    var assembled: PartialRevision?
    if isWholeRevision || watch.options.allowsFragments {
      Self.forward(encodedEvent, to: &watch, &scope)
    } else {
      assembled = assemble(encodedEvent, for: &watch, &scope)
    }
    watches[internalID] = watch
    if let assembled { send(assembled, to: watch, internalID, &scope) }
  }

  /// Sends an event as a message of its own, and records whether its revision continues.
  private static func forward(
    _ event: EncodedWatchEvent,
    to watch: inout Watch,
    _ scope: inout EtcdScope
  ) {
    // An empty event can still end a revision that was split, or report progress.
    let needsEmpty = !event.hasMore && (watch.partial != nil || watch.options.notifiesProgress)
    guard !event.changes.isEmpty || needsEmpty else { return }
    var start = responseStart(of: watch, at: event.revision, &scope)
    start.append(field: 7, event.hasMore)
    scope.send(chunks: [start, event.changes])
    watch.partial = event.hasMore ? PartialRevision(revision: event.revision) : nil
  }

  /// Adds a fragment to the watch's revision, and returns that revision if it is now complete.
  ///
  /// If the fragments take too much memory, only their size is kept. A ``RevisionWriter`` then
  /// reads the revision again.
  private mutating func assemble(
    _ fragment: EncodedWatchEvent,
    for watch: inout Watch,
    _ scope: inout EtcdScope
  ) -> PartialRevision? {
    var partial = watch.partial.take() ?? PartialRevision(revision: fragment.revision)
    partial.byteCount += fragment.changes.count
    if scope.usesJSON {
      partial.jsonByteCount += ResponseTranscoder.byteCount(ofEvents: fragment.changes)
      scope.context.budget.charge(jsonBytes: fragment.changes.count)
    }
    if partial.chunks != nil {
      partial.chunks?.append(fragment.changes)
      buffered.retain(fragment)
    }
    guard fragment.hasMore else {
      buffered.release(count: partial.chunks?.count ?? 0)
      return partial
    }
    if !Self.canBuffer(partial, scope) {
      buffered.release(count: partial.chunks.take()?.count ?? 0)
    }
    watch.partial = partial
    return nil
  }

  /// Returns whether a revision, its connection, and the node are all within their memory limits.
  private static func canBuffer(_ partial: PartialRevision, _ scope: borrowing EtcdScope) -> Bool {
    partial.byteCount <= revisionByteLimit && scope.connectionByteCount < connectionByteLimit
      && scope.context.spareByteCount > 0
  }

  private static func responseStart(
    of watch: Watch,
    at revision: Revision,
    _ scope: inout EtcdScope
  ) -> [UInt8] {
    var start = scope.header(revision).encoded
    start.append(field: 2, UInt64(bitPattern: watch.id))
    return start
  }

  /// Sends a revision whose last fragment has arrived, or starts to if it wasn't buffered.
  private mutating func send(
    _ partial: PartialRevision,
    to watch: Watch,
    _ internalID: UInt32,
    _ scope: inout EtcdScope
  ) {
    guard partial.byteCount <= Self.maxChangesByteCount else {
      removeWatch(internalID)
      scope.cancelWatch(internalID)
      return send(watch.id, at: nil, &scope) { output in
        output.append(field: 4, true)
        output.append(field: 6, "roost: revision exceeds the 2 GiB message limit; use fragments")
      }
    }
    let start = Self.responseStart(of: watch, at: partial.revision, &scope)
    if scope.usesJSON, partial.byteCount > 0 {
      let byteCount = ResponseTranscoder.byteCount(
        ofWatchResponse: start,
        eventByteCount: partial.jsonByteCount
      )
      scope.responses.append(.nextMessage(jsonByteCount: byteCount))
    }
    if let chunks = partial.chunks { return scope.send(chunks: [start] + chunks) }
    var prefix: [UInt8] = []
    prefix.appendMessagePrefix(byteCount: start.count + partial.byteCount)
    scope.send(chunk: prefix + start)
    var request = WatchRequest(watch: 0, range: watch.range, start: partial.revision)
    watch.options.configure(&request)
    writer = RevisionWriter(request, byteCount: partial.byteCount)
    scope.yield()
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) { writer?.requestPage(&scope) }

  private mutating func writePage(
    _ reply: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    try writer?.sendPage(reply, &scope)
    guard writer?.isFinished == true else { return scope.yield() }
    writer = nil
    deliverPostponedEvents(&scope)
  }

  private mutating func deliverPostponedEvents(_ scope: inout EtcdScope) {
    while writer == nil, let (event, internalID) = postponedEvents.popFirst() {
      deliver(event, internalID, &scope)
      buffered.release(count: 1)
    }
    if postponedEvents.isEmpty { postponedEvents = [] }
  }

  // MARK: Cancellation

  mutating func cancel(_ scope: inout EtcdScope) {
    scope.context.budget.charge(keys: watches.count)
    scope.abandonedWatches = watches.keys.sorted()
    watches = [:]
    internalIDs = [:]
  }
}
