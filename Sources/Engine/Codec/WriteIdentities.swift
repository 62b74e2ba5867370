package import RoostBase
package import RoostWire

/// Assigns request IDs to a connection's writes so that each write executes at most once.
///
/// A connection's first writes use random one-shot IDs. The cluster must retain each of these IDs
/// until no retry can arrive, which is too expensive for frequent writers. A connection that keeps
/// writing therefore opens a session, so that the cluster can discard replies as soon as they are
/// acknowledged.
package struct WriteIdentities: Sendable {
  /// The number of writes after which a session is opened.
  private static let sessionThreshold = 64
  private static let timeToLive: UInt64 = 30_000
  /// The extra time for which a one-shot request stays valid after its last retry, in nanoseconds.
  ///
  /// The margin allows for clock skew.
  private static let expiryMargin: UInt64 = 10_000_000_000

  /// The correlation IDs of session management requests.
  ///
  /// Codecs must not use IDs below 65,536.
  private enum SessionOperation: UInt64 { case open = 1, renew, close }

  /// A placeholder that a codec stores while it has moved its real `WriteIdentities` value out.
  ///
  /// All codecs share this instance to avoid an allocation.
  package static let placeholder = WriteIdentities(label: "")

  private enum Phase: Equatable, Sendable {
    case none
    case opening
    case open(SessionID)
  }

  /// The label shown in session listings.
  private let label: StaticString
  private var phase = Phase.none
  /// The credential that opened the session.
  ///
  /// A connection may carry requests from several users, but only writes with this credential use
  /// the session.
  private var credential: Credential?
  private var writeCount = 0
  private var window = SequenceWindow(from: 1)
  /// The sequence numbers of in-flight writes, keyed by correlation ID.
  private var pendingSequences: [UInt64: SequenceNumber] = [:]
  private var lastUsedAt = Instant(nanoseconds: 0)
  package private(set) var nextRenewal = Instant.distantFuture

  package init(label: StaticString) { self.label = label }

  /// Returns the request ID for the next write.
  ///
  /// Also opens a session once the connection has made more than `sessionThreshold` writes.
  package mutating func next(
    for correlationID: UInt64,
    retryTimeout: Duration,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> RequestIdentity {
    writeCount += 1
    lastUsedAt = context.now
    if case .open(let session) = phase, window.hasCapacity, output.credential == credential {
      let sequence = window.allocate()
      pendingSequences[correlationID] = sequence
      return .session(session, sequence, firstIncomplete: SequenceNumber(window.firstIncomplete))
    }
    if phase == .none, writeCount > Self.sessionThreshold {
      phase = .opening
      credential = output.credential
      let command = OpenSession(ttl: Self.timeToLive, label: Array("\(label)".utf8))
      submit(
        .open,
        makeOneShot(retryTimeout: retryTimeout, &context),
        .openSession(command),
        &output
      )
    }
    return makeOneShot(retryTimeout: retryTimeout, &context)
  }

  /// Creates a one-shot request ID that stays valid for longer than the retry timeout.
  package func makeOneShot(retryTimeout: Duration, _ context: inout CodecContext) -> RequestIdentity
  {
    let lifetime = retryTimeout.wholeNanoseconds + Self.expiryMargin
    let expiry = ClusterTime(context.clusterTime.rawValue &+ lifetime)
    return .oneShot(OneShotID(random: &context.random), expiry: expiry)
  }

  private func submit(
    _ operation: SessionOperation,
    _ identity: RequestIdentity,
    _ command: Command,
    _ output: inout CodecOutput
  ) {
    output.appendRequest(.request, correlationID: operation.rawValue, retryTimeout: .seconds(10)) {
      bytes in
      Request(identity, command).encode(into: &bytes)
    }
  }

  /// Acknowledges a write's sequence number after its reply arrives.
  package mutating func didReply(to correlationID: UInt64) {
    if let sequence = pendingSequences.removeValue(forKey: correlationID) {
      window.acknowledge(sequence)
    }
  }

  /// Handles the reply to a session management request.
  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    now: Instant
  ) {
    let reply = try? Reply(decodingAll: reply)
    switch (SessionOperation(rawValue: correlationID), reply) {
    case (.open, .sessionOpened(let opened)?):
      phase = .open(opened.session)
      window = SequenceWindow(from: 1)
      pendingSequences = [:]
      nextRenewal = now.advanced(by: .milliseconds(Int64(Self.timeToLive / 3)))
    case (.close, _), (.renew, .done?): break
    default:
      // The session expired or couldn't be opened. Later writes will open a new one.
      phase = .none
      writeCount = 0
      nextRenewal = .distantFuture
    }
  }

  /// Renews the session when due, or closes it if it has been idle for its TTL.
  package mutating func renew(now: Instant, _ output: inout CodecOutput) {
    guard now >= nextRenewal, case .open(let session) = phase else { return }
    let ttl = Duration.milliseconds(Int64(Self.timeToLive))
    guard now < lastUsedAt.advanced(by: ttl) || !pendingSequences.isEmpty else {
      return closeSession(&output)
    }
    nextRenewal = now.advanced(by: ttl / 3)
    output.credential = credential
    let identity = RequestIdentity.session(session, .zero, firstIncomplete: .zero)
    submit(.renew, identity, .keepAlive, &output)
  }

  /// Closes the session, if one is open.
  package mutating func closeSession(_ output: inout CodecOutput) {
    guard case .open(let session) = phase else { return }
    output.credential = credential
    let sequence = SequenceNumber(window.next)
    let identity = RequestIdentity.session(session, sequence, firstIncomplete: sequence)
    submit(.close, identity, .closeSession, &output)
    phase = .none
    writeCount = 0
    nextRenewal = .distantFuture
  }
}
