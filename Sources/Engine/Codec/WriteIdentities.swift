package import RoostBase
package import RoostWire

/// Under which identities the changes of a connection are sent, so that each takes effect at most once.
///
/// A few go without a session, each under random bits that the cluster remembers until no copy can come any more. That would be
/// too much to remember of a client that writes all the time: it gets a session, whose replies are forgotten as soon as they have come.
package struct WriteIdentities: Sendable {
  /// Changes after which a session is worth its opening.
  private static let sessionThreshold = 64
  private static let timeToLive: UInt64 = 30_000
  /// How long after its last sending a change without a session may still take effect, for clocks that differ.
  private static let expiryMargin: UInt64 = 10_000_000_000

  /// What the identities ask for themselves: their correlations are below 65 536, and no codec uses those.
  private enum Step: UInt64 { case open = 1, renew, close }

  /// Stands in for those of a connection while a call works with them; it is made once, since it needs memory.
  package static let unused = WriteIdentities(label: "")

  private enum Phase: Equatable, Sendable {
    case none
    case opening
    case open(SessionID)
  }

  /// What the session is called where people look at sessions.
  private let label: StaticString
  private var phase = Phase.none
  /// For whom the session was opened: a connection may bring calls of several users.
  private var credential: Credential?
  private var count = 0
  private var window = SequenceWindow(from: 1)
  /// The numbers of changes whose replies are to come.
  private var numbers: [UInt64: SequenceNumber] = [:]
  private var usedAt = Instant(nanoseconds: 0)
  package private(set) var renewsAt = Instant.distantFuture

  package init(label: StaticString) { self.label = label }

  /// The identity of a change that is sent as `correlation`.
  package mutating func next(
    for correlationID: UInt64,
    retryTimeout: Duration,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> RequestIdentity {
    count += 1
    usedAt = context.now
    if case .open(let session) = phase, window.hasCapacity, output.credential == credential {
      let number = window.allocate()
      numbers[correlationID] = number
      return .session(session, number, firstIncomplete: SequenceNumber(window.firstIncomplete))
    }
    if phase == .none, count > Self.sessionThreshold {
      phase = .opening
      credential = output.credential
      let open = OpenSession(ttl: Self.timeToLive, label: Array("\(label)".utf8))
      submit(.open, makeOneShot(retryTimeout: retryTimeout, &context), .openSession(open), &output)
    }
    return makeOneShot(retryTimeout: retryTimeout, &context)
  }

  /// Creates a one-shot request identity that outlasts the retry timeout.
  package func makeOneShot(retryTimeout: Duration, _ context: inout CodecContext) -> RequestIdentity
  {
    let time = retryTimeout.wholeNanoseconds + Self.expiryMargin
    let expiry = ClusterTime(context.clusterTime.rawValue &+ time)
    return .oneShot(OneShotID(random: &context.random), expiry: expiry)
  }

  private func submit(
    _ step: Step,
    _ identity: RequestIdentity,
    _ command: Command,
    _ output: inout CodecOutput
  ) {
    output.appendRequest(.request, correlationID: step.rawValue, retryTimeout: .seconds(10)) {
      bytes in
      Request(identity, command).encode(into: &bytes)
    }
  }

  /// Takes note that the reply to a change has come.
  package mutating func didReply(to correlationID: UInt64) {
    if let number = numbers.removeValue(forKey: correlationID) { window.acknowledge(number) }
  }

  /// Takes the reply to what it has asked itself.
  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    now: Instant
  ) {
    let reply = try? Reply(decodingAll: reply)
    switch (Step(rawValue: correlationID), reply) {
    case (.open, .sessionOpened(let opened)?):
      phase = .open(opened.session)
      window = SequenceWindow(from: 1)
      numbers = [:]
      renewsAt = now.advanced(by: .milliseconds(Int64(Self.timeToLive / 3)))
    case (.close, _), (.renew, .done?): break
    default:
      // The session has ended, or there is none to be had: later changes try again.
      phase = .none
      count = 0
      renewsAt = .distantFuture
    }
  }

  /// Keeps the session alive while it is used; one that is not used ends by itself.
  package mutating func renew(now: Instant, _ output: inout CodecOutput) {
    guard now >= renewsAt, case .open(let session) = phase else { return }
    let time = Duration.milliseconds(Int64(Self.timeToLive))
    guard now < usedAt.advanced(by: time) || !numbers.isEmpty else {
      return closeSession(&output)
    }
    renewsAt = now.advanced(by: time / 3)
    output.credential = credential
    let identity = RequestIdentity.session(session, .zero, firstIncomplete: .zero)
    submit(.renew, identity, .keepAlive, &output)
  }

  /// Ends the session, if there is one.
  package mutating func closeSession(_ output: inout CodecOutput) {
    guard case .open(let session) = phase else { return }
    output.credential = credential
    let number = SequenceNumber(window.next)
    let identity = RequestIdentity.session(session, number, firstIncomplete: number)
    submit(.close, identity, .closeSession, &output)
    phase = .none
    count = 0
    renewsAt = .distantFuture
  }
}
