import RoostBase
import RoostWire
import Testing

@testable import RoostStore

/// Applies requests to a state, and records the log and what it covers.
final class LogRecorder {
  /// The sender of requests, which are one-shots unless it has a session.
  final class Sender {
    let credential: Credential
    let session: SessionID?
    /// The sequence number of the last request.
    var sequence: UInt64 = 0
    /// Whether each request acknowledges the earlier replies.
    var acknowledgesReplies = true

    init(_ credential: Credential, session: SessionID? = nil) {
      self.credential = credential
      self.session = session
    }
  }

  private(set) var sections: [RecordedLog.Section] = []
  private(set) var state = ReplicatedState()
  /// The kinds of the commands that have succeeded.
  private(set) var kinds: Set<CommandKind> = []
  private(set) var timers: Set<Timer.Kind> = []
  private(set) var codes: Set<ErrorCode> = []
  /// The text in errors and in the other replies that have any.
  private(set) var messages: Set<String> = []
  private var oneShotCount: UInt64 = 0

  func beginSection(_ name: String, limits: [String: Int] = [:]) {
    let section = RecordedLog.Section(name: name, limits: limits)
    sections.append(section)
    state = section.makeInitialState()
    oneShotCount = 0
  }

  /// Returns the cluster time after a number of milliseconds.
  func time(after milliseconds: UInt64) -> ClusterTime {
    ClusterTime(state.time.rawValue + milliseconds * 1_000_000)
  }

  /// Appends an entry with one command, and returns its reply, whatever it is.
  func attempt(_ command: Command, by sender: Sender) -> Reply? {
    append([Self.batch(Request(nextIdentity(of: sender), command), of: sender.credential)])
  }

  /// Appends an entry with one command, which must fail with `code`, or succeed if that is `nil`.
  @discardableResult
  func run(
    _ command: Command,
    by sender: Sender = Sender(.owner),
    failsWith code: ErrorCode? = nil
  ) -> Reply? {
    check(attempt(command, by: sender), failsWith: code)
  }

  @discardableResult
  func run(
    _ operation: Operation,
    by sender: Sender = Sender(.owner),
    failsWith code: ErrorCode? = nil
  ) -> Reply? {
    run(Command.operation(operation), by: sender, failsWith: code)
  }

  /// Appends an entry with a request whose ID the caller has chosen.
  @discardableResult
  func send(
    _ identity: RequestIdentity,
    _ command: Command,
    of credential: Credential = .owner,
    failsWith code: ErrorCode? = nil
  ) -> Reply? {
    check(append([Self.batch(Request(identity, command), of: credential)]), failsWith: code)
  }

  func sendMalformed(payload: [UInt8]) {
    check(append([RecordedLog.Batch(bytes: payload)]), failsWith: .malformed)
  }

  /// Appends an entry with `count` one-shots, the last of which must have the given result.
  ///
  /// The commands may differ only in fields that hold their number as a little-endian integer.
  func run(count: Int, failsWith code: ErrorCode? = nil, _ command: (UInt16) -> Command) {
    oneShotCount += 1
    let high = oneShotCount
    let expiry = time(after: 1000)
    let samples = [0, 1, count - 1].map { number in
      let id = OneShotID(high: high, low: UInt64(number))
      return Self.batch(Request(.oneShot(id, expiry: expiry), command(UInt16(number))), of: .owner)
    }
    var batch = samples[0]
    batch.count = count
    batch.counterOffsets = batch.bytes.indices.filter { batch.bytes[$0] != samples[1].bytes[$0] }
    precondition(batch.repetition(count - 1) == samples[2].bytes, "commands must differ by number")
    check(append([batch]), failsWith: code)
  }

  func changeLevel(_ change: LevelChange) { _ = append([], levelChange: change) }

  /// Lets time pass, with an empty entry for each timer and one at the end.
  func wait(milliseconds: UInt64) {
    let end = time(after: milliseconds)
    while let timer = state.timers.first, timer.time < end {
      _ = append([], at: max(timer.time, state.time))
    }
    _ = append([], at: end)
  }

  func nextIdentity(of sender: Sender) -> RequestIdentity {
    guard let session = sender.session else {
      oneShotCount += 1
      return .oneShot(OneShotID(high: oneShotCount, low: 0), expiry: time(after: 1000))
    }
    sender.sequence += 1
    let firstIncomplete = sender.acknowledgesReplies ? sender.sequence : 1
    return requestID(session, sender.sequence, acked: firstIncomplete)
  }

  private static func batch(_ request: Request, of credential: Credential) -> RecordedLog.Batch {
    var bytes: [UInt8] = []
    let encoded = request.encoded()
    RequestBatch.append(encoded.span, of: credential, to: &bytes)
    return RecordedLog.Batch(bytes: bytes)
  }

  /// Applies and records an entry, and returns its last reply.
  private func append(
    _ batches: [RecordedLog.Batch],
    levelChange: LevelChange? = nil,
    at timestamp: ClusterTime? = nil
  ) -> Reply? {
    let now = timestamp ?? time(after: 1)
    if let timer = state.timers.first, timer.time <= now { timers.insert(timer.kind) }
    var entry = RecordedLog.Entry(index: state.appliedIndex.rawValue + 1, time: now.rawValue)
    entry.levelChange = levelChange
    entry.batches = batches
    let output = entry.apply(to: &state)
    entry.stateHash = state.stateHash
    entry.summary = entry.summary(of: output)
    sections[sections.count - 1].entries.append(entry)
    for case let failure? in output.failures { observe(failure) }
    for case .lockResolved(_, .failure(let failure)) in output.decodedEvents { observe(failure) }
    guard let batch = batches.last else { return nil }
    let bytes = [UInt8](output.replyBytes[output.replyRange(output.replyCount - 1)])
    let reply = try? Reply(decodingAll: bytes)
    if case .failure? = reply { return reply }
    switch reply {
    case .inspection?, .machine?: messages.insert(String(decoding: bytes, as: UTF8.self))
    default: break
    }
    if let kind = batch.kind { kinds.insert(kind) }
    return reply
  }

  private func observe(_ failure: Failure) {
    codes.insert(failure.code)
    messages.insert(String(decoding: failure.bytes, as: UTF8.self))
  }

  @discardableResult
  private func check(_ reply: Reply?, failsWith code: ErrorCode?) -> Reply? {
    var actual: ErrorCode?
    if case .failure(let failure)? = reply { actual = failure.code }
    if actual != code, let section = sections.last, let entry = section.entries.last {
      let expected = code.map { "\($0)" } ?? "ok"
      Issue.record("entry \(entry.index) of '\(section.name)' is \(entry.summary), not \(expected)")
    }
    return reply
  }
}
