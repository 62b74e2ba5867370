package import RoostBase
package import RoostCodec
package import RoostWire

/// Output from a call for the transport to send to the client.
package enum EtcdResponse: Equatable, Sendable {
  /// Part of the response body, which is a series of length-prefixed messages.
  case data(call: UInt64, [UInt8])
  /// The size that the next message has in JSON, sent if the message is too large to buffer.
  case nextMessage(jsonByteCount: Int)
  /// A unary response message, which also completes the call successfully.
  case response(call: UInt64, [UInt8])
  /// The end of the call, with a `nil` error on success.
  case end(call: UInt64, EtcdError?)
  /// A flow-control marker that follows the messages generated from a watch event.
  ///
  /// `byteCount` is the size of the event in Roost's native encoding.
  case eventsSent(byteCount: Int)
}

/// The in-flight etcd calls of a gRPC connection or JSON gateway request.
///
/// Calls produce large responses and watch events in steps. The transport takes the next call with
/// ``popRunnableCall()``. If the call's earlier output has been sent, the transport passes the call
/// to ``resume(_:_:_:)``. Otherwise, it calls ``wake(_:)`` after sending that output.
package struct EtcdCalls: Sendable {
  /// The retry timeout for calls that don't specify their own timeout.
  private static let retryTimeout = Duration.seconds(10)
  private static let maxRetryTimeout = Duration.seconds(30)
  /// The time that the node can be without a leader before it fails calls that set `needsLeader`.
  ///
  /// This is three election timeouts.
  private static let leaderlessTimeout = Duration.milliseconds(1800)
  /// The interval between leader checks while any stream requires a leader.
  private static let leaderCheckInterval = Duration.milliseconds(500)

  /// The number and total size of unanswered requests at which new messages wait.
  private static let maxLoad = RequestLoad(count: 4096, byteCount: 4 << 20)
  /// The number of unanswered requests at which one call's messages wait.
  private static let maxRequestsPerCall = 256
  /// The approximate size of a call's state.
  private static let callByteCount = 768
  /// The approximate size of an element of a call's inbox, apart from the event that it shares.
  private static let deliveryByteCount = 288
  /// The number of bytes of watch responses that a call produces in one step.
  private static let eventBatchByteCount = 32 << 10

  /// Whether a call can take its next request message.
  enum InputState {
    case ready
    /// The call must first receive a reply or make progress.
    case callIsBusy
    /// The message must wait until ``EtcdCalls/canStartRequest`` is `true`.
    case connectionIsBusy
  }

  /// Native requests that haven't been answered, and the size of the messages that caused them.
  private struct RequestLoad: Sendable {
    var count = 0
    var byteCount = 0
  }

  private struct ActiveCall: Sendable {
    var call: any EtcdCall
    let method: EtcdMethod
    let retryTimeout: Duration
    /// The per-call credential, or `nil` to use the connection's credential.
    let credential: Credential?
    let startedAt: Instant
    /// Whether ``retryTimeout`` is also the time after which the client gives up.
    let hasClientTimeout: Bool
    /// The method's index in the statistics, or `nil` until the call's start is recorded there.
    var statisticsIndex: Int?
    var hasMessage = false
    /// A message to deliver again when the call has stopped waiting.
    var deferredMessage: [UInt8]?
    var needsResume = false
    var slots: CallSlots = []
    var inbox = CallInbox()
    /// The number of messages that the first delivery in ``inbox`` has produced.
    var deliveredCount = 0
    var load = RequestLoad()
    /// The values that are included in the connection's totals and timers.
    var recordedLoad = RequestLoad()
    var heldByteCount = 0
    var retainedByteCount = 0
    var timerDeadline = Instant.distantFuture

    /// Returns whether a cancellation counts as the client's timeout.
    func hasTimedOut(at now: Instant) -> Bool {
      // The client's timer started earlier than this one.
      hasClientTimeout && now >= startedAt.advanced(by: retryTimeout / 8 * 7)
    }

    var isRequestComplete: Bool { hasMessage && !method.isClientStreaming }
    var hasWork: Bool { needsResume || !inbox.isEmpty && !call.isWritingMessage }
  }

  private struct Timer: Comparable, Sendable {
    let deadline: Instant
    let callID: UInt64

    static func < (left: Timer, right: Timer) -> Bool {
      (left.deadline, left.callID) < (right.deadline, right.callID)
    }
  }

  private let addressOnlyMarker = AddressOnlyMarker()
  private var activeCalls = SortedTable<ActiveCall>()
  /// The queued responses, in the order they must be sent.
  package private(set) var responses: [EtcdResponse] = []
  private var runnableCalls = WaitQueue()
  private var callsAwaitingGate = WaitQueue()
  private var slotPool = CallSlotPool()
  private var load = RequestLoad()
  /// The unanswered requests of calls that have ended, which still count toward ``load``.
  private var orphanedLoads: [UInt64: RequestLoad] = [:]
  /// The native watches of ended calls that haven't been canceled yet.
  private var abandonedWatches = ReleasingQueue<UInt64>()
  /// The native size of each queued event, and the number of calls that have yet to send it.
  private var queuedEvents: [UInt64: (byteCount: Int, callCount: Int)] = [:]
  private var lastEventID: UInt64 = 0

  /// The calls' timers, including those that have since been changed.
  private var timers = Heap<[Timer]>()
  private var streamsNeedingLeader = WaitQueue()
  private var nextLeaderCheck = Instant.distantFuture

  package private(set) var heldByteCount = 0
  /// The sum of the calls' ``EtcdCall/retainedByteCount``.
  private var callStateByteCount = 0
  /// Whether the transport's unsent responses are below their limit.
  var hasRoom = true
  /// Whether the transport converts responses to JSON.
  var usesJSON = false

  package init() {}

  package var count: Int { activeCalls.count }
  var retainedByteCount: Int {
    callStateByteCount + activeCalls.count * Self.callByteCount
      + activeCalls.capacity * (MemoryLayout<ActiveCall>.stride + 8)
      + 48 * (orphanedLoads.capacity + queuedEvents.capacity + responses.capacity)
      + 32 * (timers.count + abandonedWatches.count)
  }
  package var nextDeadline: Instant {
    min(nextLeaderCheck, timers.first?.deadline ?? .distantFuture)
  }

  var hasRunnableCall: Bool { hasRoom && !runnableCalls.isEmpty }
  var hasAbandonedWatches: Bool { !abandonedWatches.isEmpty }
  /// Whether a call is waiting for an authentication decision.
  var isAwaitingGate: Bool { !callsAwaitingGate.isEmpty }

  var canStartRequest: Bool {
    hasRoom && load.count < Self.maxLoad.count && load.byteCount < Self.maxLoad.byteCount
  }

  /// Returns the method of a call that can still receive messages, or `nil` for any other call.
  func methodExpectingMessage(_ callID: UInt64) -> EtcdMethod? {
    guard let activeCall = activeCalls[callID], !activeCall.isRequestComplete else { return nil }
    return activeCall.method
  }

  /// Returns whether a call can take a message, given whether other calls are ahead of it.
  func inputState(of callID: UInt64, _ method: EtcdMethod, isBehindOthers: Bool) -> InputState {
    if method.isClientStreaming, let activeCall = activeCalls[callID],
      activeCall.load.count >= Self.maxRequestsPerCall || activeCall.call.isWritingMessage
    {
      return .callIsBusy
    }
    if method.isUrgent, load.count < 2 * Self.maxLoad.count { return .ready }
    return canStartRequest && !isBehindOthers ? .ready : .connectionIsBusy
  }

  /// Clears ``responses`` once the transport has taken them, keeping the storage for a single one.
  mutating func removeResponses() {
    if responses.count == 1 { responses.removeLast() } else { responses = [] }
  }

  // MARK: Availability

  /// Returns the error for a new call that the node must not start, or `nil` if it may.
  static func refusal(
    of method: EtcdMethod,
    needsLeader: Bool,
    _ context: borrowing CodecContext
  ) -> EtcdError? {
    switch context.node.service {
    case .serving: nil
    case .leaderless: needsLeader && hasLostLeader(context) ? .noLeader : nil
    case .unavailable(let code, _, _):
      method.mayBeLocal && !needsLeader ? nil : EtcdError(Failure(code))
    }
  }

  /// Returns whether the client must be disconnected if the node stays in `state`.
  static func mustLeave(_ state: ServiceState) -> Bool {
    switch state {
    // Many etcd clients give up on a watch that they can't reopen immediately.
    case .serving, .leaderless: false
    case .unavailable: true
    }
  }

  /// Returns whether the node has been without a leader for longer than an election takes.
  private static func hasLostLeader(_ context: borrowing CodecContext) -> Bool {
    switch context.node.service {
    // "No leader" ends a watch for good, whereas a closed connection makes it move.
    case .serving, .unavailable: false
    case .leaderless(let since): context.now >= since.advanced(by: leaderlessTimeout)
    }
  }

  // MARK: Client input

  /// Starts a call.
  ///
  /// - Parameters:
  ///   - callID: An ID that no other call on this connection has used.
  ///   - method: The RPC method.
  ///   - credential: The per-call credential, or `nil` to use the connection's credential.
  ///   - timeout: The client's timeout, if it specified one.
  ///   - needsLeader: Whether to fail a stream after `leaderlessTimeout` without a leader.
  ///   - now: The current time.
  package mutating func begin(
    _ callID: UInt64,
    _ method: EtcdMethod,
    for credential: Credential?,
    timeout: Duration? = nil,
    needsLeader: Bool = false,
    now: Instant
  ) {
    let retryTimeout = min(timeout ?? Self.retryTimeout, Self.maxRetryTimeout)
    let activeCall = ActiveCall(
      call: method.call,
      method: method,
      retryTimeout: retryTimeout,
      credential: credential,
      startedAt: now,
      hasClientTimeout: timeout == retryTimeout
    )
    activeCalls.insert(consume activeCall, for: callID)
    // As in etcd, a unary call is checked only when it starts, so a lock waiter keeps its place.
    guard needsLeader, method.isServerStreaming else { return }
    streamsNeedingLeader.insert(callID)
    nextLeaderCheck = min(nextLeaderCheck, now.advanced(by: Self.leaderCheckInterval))
  }

  /// Delivers a request message to a call.
  ///
  /// Unless the call is client-streaming, messages after the first are ignored.
  package mutating func handle(
    message: borrowing Span<UInt8>,
    for callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCall(callID, &context, &output) { (activeCall, scope) throws(EtcdError) in
      guard !activeCall.isRequestComplete else { return }
      activeCall.hasMessage = true
      scope.context.callStatistics.receivedByteCount += UInt64(message.count)
      if !activeCall.method.isClientStreaming { activeCall.load.byteCount += message.count }
      try Self.deliver(message, to: &activeCall, &scope)
      // A decoded transaction can be far larger than its message.
      if activeCall.method == .transaction {
        activeCall.load.byteCount = max(message.count, activeCall.call.heldByteCount)
      }
    }
  }

  private static func deliver(
    _ message: borrowing Span<UInt8>,
    to activeCall: inout ActiveCall,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    scope.context.budget.charge(requests: 1)
    scope.context.budget.charge(bytes: 2 * message.count)
    try activeCall.call.handle(message: message, &scope)
    guard scope.awaitedSlot != nil || scope.isAwaitingGate else { return }
    activeCall.deferredMessage = message.copied()
  }

  /// Handles the end of a call's request stream.
  package mutating func finish(
    _ callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    // There is nothing to do if the call has already received its only message.
    guard methodExpectingMessage(callID) != nil else { return }
    withCall(callID, &context, &output) { (activeCall, scope) throws(EtcdError) in
      activeCall.call.handleEndOfStream(&scope)
      // Fail a call that never received a message, or it would stay open forever.
      if !activeCall.hasMessage { throw EtcdError(.internalError, "grpc: missing request message") }
    }
  }

  /// Cancels a call without sending a final status.
  ///
  /// Pass `failure` if the transport fails the call, rather than the client canceling it.
  package mutating func cancel(
    _ callID: UInt64,
    because failure: EtcdError? = nil,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCall(callID, &context, &output) { (activeCall, scope) throws(EtcdError) in
      // The client is no longer reading this call's response.
      scope.needsStatus = false
      let hasTimedOut = activeCall.hasTimedOut(at: scope.context.now)
      throw failure ?? EtcdError(hasTimedOut ? .deadlineExceeded : .cancelled, "")
    }
  }

  /// Cancels all calls after the client disconnects.
  package mutating func cancelAll(_ context: inout CodecContext, _ output: inout CodecOutput) {
    context.budget.charge(requests: activeCalls.count)
    // The server removes a closed connection's watches, so only lock calls have to clean up.
    for callID in activeCalls.ids where [.lock, .campaign].contains(activeCalls[callID]?.method) {
      cancel(callID, &context, &output)
    }
    for callID in activeCalls.ids {
      guard var activeCall = activeCalls.remove(callID) else { continue }
      Self.record(&activeCall, isFinished: true, .cancelled, &context)
    }
    self = EtcdCalls()
  }

  // MARK: Replies, events, and timers

  /// Routes a native reply to the call that submitted the request.
  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    let callID = correlationID >> 16
    let step = Int(correlationID & 0xFFFF)
    context.budget.charge(bytes: 2 * reply.count)
    if !orphanedLoads.isEmpty, let orphan = orphanedLoads.removeValue(forKey: callID) {
      load.count -= 1
      guard orphan.count > 1 else {
        load.byteCount -= orphan.byteCount
        return
      }
      orphanedLoads[callID] = RequestLoad(count: orphan.count - 1, byteCount: orphan.byteCount)
      return
    }
    withCall(callID, &context, &output) { (activeCall, scope) throws(EtcdError) in
      if activeCall.method == .watch, step != RevisionWriter.step,
        !activeCall.inbox.isEmpty || activeCall.call.isWritingMessage
      {
        return activeCall.inbox.append(.reply(reply.copied(), step: step))
      }
      activeCall.load.count = max(activeCall.load.count - 1, 0)
      try activeCall.call.handleReply(reply, to: step, &scope)
    }
  }

  /// Queues a watch event for each call that owns one of the event's watches.
  package mutating func handleEvent(_ event: borrowing Span<UInt8>, _ context: inout CodecContext) {
    lastEventID += 1
    var callCount = 0
    if case .watch(let watchEvent)? = try? Event(decodingAll: event) {
      let encodedEvent = EncodedWatchEvent(watchEvent, id: lastEventID, &context)
      let watchesByCall = Dictionary(grouping: watchEvent.watches) { $0 >> 32 }
      context.budget.charge(keys: watchesByCall.count)
      context.budget.charge(steps: watchEvent.watches.count)
      for callID in watchesByCall.keys.sorted() where activeCalls[callID] != nil {
        let watches = watchesByCall[callID, default: []].map { UInt32(truncatingIfNeeded: $0) }
        activeCalls[callID]?.inbox.append(.events([encodedEvent], watches: watches))
        activeCalls[callID]?.heldByteCount += Self.deliveryByteCount
        runnableCalls.insert(callID)
        callCount += 1
      }
    }
    guard callCount > 0 else { return responses.append(.eventsSent(byteCount: event.count)) }
    queuedEvents[lastEventID] = (event.count, callCount)
    heldByteCount += event.count + callCount * Self.deliveryByteCount
  }

  /// Releases an event's flow control credit once its last call is done with it.
  private mutating func didDeliverEvent(_ id: UInt64) {
    guard let (byteCount, callCount) = queuedEvents.removeValue(forKey: id) else { return }
    guard callCount == 1 else {
      queuedEvents[id] = (byteCount, callCount - 1)
      return
    }
    heldByteCount -= byteCount
    responses.append(.eventsSent(byteCount: byteCount))
  }

  /// Fires expired timers and checks for leader loss, as far as the budget allows.
  package mutating func tick(_ context: inout CodecContext, _ output: inout CodecOutput) {
    let now = context.now
    while let timer = timers.first, timer.deadline <= now {
      _ = timers.popFirst()
      context.budget.charge(requests: 1)
      withCall(timer.callID, &context, &output) { (activeCall, scope) throws(EtcdError) in
        if activeCall.call.timerDeadline <= now { activeCall.call.handleTimer(&scope) }
      }
      if context.budget.isExhausted { break }
    }
    if nextLeaderCheck <= now { checkLeader(&context, &output) }
  }

  private mutating func checkLeader(_ context: inout CodecContext, _ output: inout CodecOutput) {
    let now = context.now
    while Self.hasLostLeader(context), let callID = streamsNeedingLeader.popFirst() {
      context.budget.charge(requests: 2)
      withCall(callID, &context, &output) { (_, _) throws(EtcdError) in throw .noLeader }
      if context.budget.isExhausted { return }
    }
    nextLeaderCheck =
      streamsNeedingLeader.isEmpty
      ? .distantFuture : now.advanced(by: Self.leaderCheckInterval)
  }

  // MARK: Deferred work

  /// Removes and returns the next call that has deferred work.
  mutating func popRunnableCall() -> UInt64? { hasRoom ? runnableCalls.popFirst() : nil }

  /// Makes a call runnable if it has deferred work.
  mutating func wake(_ callID: UInt64) {
    if activeCalls[callID]?.hasWork == true { runnableCalls.insert(callID) }
  }

  /// Performs one step of a call's deferred work.
  mutating func resume(
    _ callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    var deliveredEvents: [EncodedWatchEvent] = []
    context.budget.charge(requests: 1)
    withCall(callID, &context, &output) { (activeCall, scope) throws(EtcdError) in
      guard activeCall.needsResume else {
        deliveredEvents = try Self.deliverFromInbox(&activeCall, &scope)
        return
      }
      activeCall.needsResume = false
      guard let message = activeCall.deferredMessage.take() else {
        return try activeCall.call.resume(&scope)
      }
      try Self.deliver(message.span, to: &activeCall, &scope)
    }
    for event in deliveredEvents { didDeliverEvent(event.id) }
  }

  /// Continues the first delivery in a call's inbox, and returns its events if it is complete.
  private static func deliverFromInbox(
    _ activeCall: inout ActiveCall,
    _ scope: inout EtcdScope
  ) throws(EtcdError) -> [EncodedWatchEvent] {
    guard !activeCall.call.isWritingMessage else { return [] }
    if activeCall.deliveredCount == 0 {
      let call = activeCall.call
      activeCall.inbox.combineIfBehind(
        where: { (call as? WatchCall)?.isBetweenRevisions($0) == true },
        isHistory: { (call as? WatchCall)?.isHistory($0, for: $1) == true },
        &scope.context.budget
      )
    }
    switch activeCall.inbox.first {
    case nil: return []
    case .reply(let reply, let step)?:
      activeCall.inbox.popFirst()
      activeCall.load.count = max(activeCall.load.count - 1, 0)
      try activeCall.call.handleReply(reply.span, to: step, &scope)
      return []
    case .events(let events, let watches)?:
      let event =
        activeCall.inbox.isFirstCombined ? EncodedWatchEvent(combining: events) : events[0]
      let messageCount = event.revisionCount * watches.count
      var part: EncodedWatchEvent?
      scope.context.budget.charge(steps: events.count)
      repeat {
        scope.context.budget.charge(requests: 1)
        let (index, position) = activeCall.deliveredCount.quotientAndRemainder(
          dividingBy: watches.count
        )
        let current = part ?? event.revision(at: index)
        part = position + 1 < watches.count ? current : nil
        try activeCall.call.handleEvent(current, for: watches[position], &scope)
        activeCall.deliveredCount += 1
      } while activeCall.deliveredCount < messageCount && !scope.context.budget.isExhausted
        && scope.producedByteCount < eventBatchByteCount && !activeCall.call.isWritingMessage
      guard activeCall.deliveredCount == messageCount else { return [] }
      activeCall.inbox.popFirst()
      activeCall.deliveredCount = 0
      return events
    }
  }

  /// Repeats the logins that were waiting for an authentication decision.
  mutating func retryAuthentication(_ context: inout CodecContext, _ output: inout CodecOutput) {
    var waiting = WaitQueue()
    swap(&waiting, &callsAwaitingGate)
    while let callID = waiting.popFirst() {
      activeCalls[callID]?.needsResume = true
      resume(callID, &context, &output)
    }
  }

  /// Cancels some of the watches that ended calls left behind.
  mutating func cancelAbandonedWatches(_ budget: inout WorkBudget, _ output: inout CodecOutput) {
    for _ in 0..<64 {
      guard let watch = abandonedWatches.popFirst() else { return }
      budget.charge(requests: 2)
      // No call has ID 0, so the reply is ignored.
      output.appendCancelWatch(watch, correlationID: 0)
    }
  }

  // MARK: Running calls

  /// Runs `body` on the given call and fails the call if `body` throws.
  private mutating func withCall(
    _ callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput,
    _ body: (inout ActiveCall, inout EtcdScope) throws(EtcdError) -> Void
  ) {
    // SAFETY: only the scope keeps the pointers, and it can't be copied out of `runInScope`.
    let didFinish = unsafe withUnsafeMutablePointer(to: &context) { context in
      unsafe withUnsafeMutablePointer(to: &output) { output in
        unsafe runInScope(callID, context, output, body)
      }
    }
    if didFinish, hasAbandonedWatches { cancelAbandonedWatches(&context.budget, &output) }
    while let (waiter, slot) = slotPool.grantNext() {
      activeCalls[waiter]?.slots.formUnion(slot)
      activeCalls[waiter]?.needsResume = true
      runnableCalls.insert(waiter)
    }
  }

  /// Lends the context, the output, and the responses to a call, and returns whether it finished.
  private mutating func runInScope(
    _ callID: UInt64,
    _ context: UnsafeMutablePointer<CodecContext>,
    _ output: UnsafeMutablePointer<CodecOutput>,
    _ body: (inout ActiveCall, inout EtcdScope) throws(EtcdError) -> Void
  ) -> Bool {
    guard var activeCall = activeCalls.remove(callID) else { return false }
    var scope = unsafe EtcdScope(
      contextPointer: context,
      outputPointer: output,
      callID: callID,
      retryTimeout: activeCall.retryTimeout,
      hasRoom: hasRoom,
      usesJSON: usesJSON,
      connectionByteCount: heldByteCount,
      heldSlots: activeCall.slots,
      availableSlots: slotPool.available
    )
    scope.output.credential = activeCall.credential
    let firstRequestIndex = scope.output.requests.count
    swap(&scope.responses, &responses)
    var failure: EtcdError?
    do throws(EtcdError) {
      try body(&activeCall, &scope)
    } catch {
      failure = error
      scope.end()
      activeCall.call.cancel(&scope)
    }
    swap(&scope.responses, &responses)
    activeCall.load.count += scope.output.requests.count - firstRequestIndex
    if activeCall.method.awaitsChanges {
      for index in firstRequestIndex..<scope.output.requests.count {
        scope.output.requests[index].waitsForService = true
      }
    }
    endScope(&activeCall, &scope, failure)
    if !scope.isFinished { activeCalls.insert(consume activeCall, for: callID) }
    return scope.isFinished
  }

  /// Accounts for a call's callback, and then ends the call or schedules its next one.
  private mutating func endScope(
    _ activeCall: inout ActiveCall,
    _ scope: inout EtcdScope,
    _ failure: EtcdError?
  ) {
    let callID = scope.callID
    let isFinished = scope.isFinished
    scope.context.callStatistics.sentByteCount += UInt64(scope.producedByteCount)
    Self.record(&activeCall, isFinished: isFinished, failure?.code, &scope.context)
    recordUsage(of: &activeCall, isFinished: isFinished, isWaiting: scope.awaitedSlot != nil)
    let slots = isFinished ? [] : scope.heldSlots
    if slots != activeCall.slots { slotPool.update(from: activeCall.slots, to: slots) }
    activeCall.slots = slots
    guard isFinished else { return schedule(callID, &activeCall, scope) }
    remove(callID, &activeCall)
    for watch in scope.abandonedWatches { abandonedWatches.append(callID << 32 | UInt64(watch)) }
    if scope.needsStatus { responses.append(.end(call: callID, failure)) }
  }

  /// Records a call's start in the statistics if that is still to do, and its end if it is over.
  private static func record(
    _ activeCall: inout ActiveCall,
    isFinished: Bool,
    _ code: EtcdError.Code?,
    _ context: inout CodecContext
  ) {
    let index = activeCall.statisticsIndex ?? activeCall.method.statisticsIndex
    if activeCall.statisticsIndex == nil { context.callStatistics.recordStart(ofMethodAt: index) }
    activeCall.statisticsIndex = index
    guard isFinished else { return }
    let duration = context.now.nanoseconds(since: activeCall.startedAt)
    context.callStatistics.recordEnd(ofMethodAt: index, code, nanoseconds: duration)
  }

  /// Updates the connection's totals with a call's unanswered requests and buffered bytes.
  private mutating func recordUsage(
    of activeCall: inout ActiveCall,
    isFinished: Bool,
    isWaiting: Bool
  ) {
    // A call that is waiting for a slot still holds its request.
    if activeCall.load.count == 0, isFinished || !isWaiting { activeCall.load.byteCount = 0 }
    load.count += activeCall.load.count - activeCall.recordedLoad.count
    load.byteCount += activeCall.load.byteCount - activeCall.recordedLoad.byteCount
    activeCall.recordedLoad = activeCall.load
    let deferredCount =
      (activeCall.deferredMessage?.count ?? 0) + Int(activeCall.inbox.count)
      * Self.deliveryByteCount
    let byteCount = isFinished ? 0 : activeCall.call.heldByteCount + deferredCount
    heldByteCount += byteCount - activeCall.heldByteCount
    activeCall.heldByteCount = byteCount
    let retainedByteCount = isFinished ? 0 : activeCall.call.retainedByteCount
    callStateByteCount += retainedByteCount - activeCall.retainedByteCount
    activeCall.retainedByteCount = retainedByteCount
  }

  /// Queues a call for whatever it needs to continue.
  private mutating func schedule(
    _ callID: UInt64,
    _ activeCall: inout ActiveCall,
    _ scope: borrowing EtcdScope
  ) {
    if let slot = scope.awaitedSlot { slotPool.wait(callID, for: slot) }
    if scope.isAwaitingGate { callsAwaitingGate.insert(callID) }
    if scope.didYield { activeCall.needsResume = true }
    if activeCall.hasWork { runnableCalls.insert(callID) }
    let deadline = activeCall.call.timerDeadline
    guard deadline != activeCall.timerDeadline else { return }
    activeCall.timerDeadline = deadline
    if deadline < .distantFuture { timers.insert(Timer(deadline: deadline, callID: callID)) }
  }

  /// Removes all references to a call that has ended.
  private mutating func remove(_ callID: UInt64, _ activeCall: inout ActiveCall) {
    runnableCalls.remove(callID)
    callsAwaitingGate.remove(callID)
    slotPool.stopWaiting(callID)
    streamsNeedingLeader.remove(callID)
    while let delivery = activeCall.inbox.popFirst() {
      switch delivery {
      case .events(let events, _): for event in events { didDeliverEvent(event.id) }
      case .reply:
        activeCall.load.count -= 1
        load.count -= 1
      }
    }
    if activeCall.load.count > 0 { orphanedLoads[callID] = activeCall.load }
  }
}
