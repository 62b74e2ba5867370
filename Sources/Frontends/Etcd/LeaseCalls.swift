import RoostBase
import RoostWire

/// Leases: etcd tells their times in seconds.
enum LeaseCalls {
  /// The shortest and the longest that etcd grants, and the longest that Roost does, in seconds.
  private static let shortest: Int64 = 2
  private static let longestInEtcd: Int64 = 9_000_000_000
  private static let longest: Int64 = 366 * 86_400

  /// The numbers that a request may have as its first two fields: an id or a time, and what else there is.
  static func numbers(
    _ message: borrowing Span<UInt8>
  ) throws(EtcdFailure) -> (first: Int64, second: Int64) {
    try EtcdFailure.reading(message) { (input) throws(WireError) in
      var numbers: (first: Int64, second: Int64) = (0, 0)
      while let (number, wire) = try input.readField() {
        switch number {
        case 1: numbers.first = try input.readSigned(wire)
        case 2: numbers.second = try input.readSigned(wire)
        default: try input.skip(wire)
        }
      }
      return numbers
    }
  }

  /// The time to live that is granted for a wish, in milliseconds.
  static func grantedTime(_ seconds: Int64) throws(EtcdFailure) -> UInt64 {
    guard seconds <= longestInEtcd else { throw .tooLongLease }
    return UInt64(min(max(seconds, shortest), longest)) * 1000
  }

  static let grant = OneQuestion { (message, turn) throws(EtcdFailure) in
    let (seconds, id) = try numbers(message)
    let ttl = try grantedTime(seconds)
    let name = UInt64(bitPattern: id)
    turn.ask(id == 0 ? .grantLease(ttl: ttl) : .grantNamedLease(id: name, ttl: ttl))
  } answer: { (reply, turn) throws(EtcdFailure) in
    guard case .leaseGranted(let id, let ttl) = try Reply(reply) else { throw .unexpectedReply }
    let header = turn.header()
    turn.answer { output in
      header.encode(into: &output)
      output.append(field: 2, id)
      output.append(field: 3, ttl / 1000)
    }
  }

  static let revoke = OneQuestion { (message, turn) throws(EtcdFailure) in
    let id = try numbers(message).first
    turn.ask(.revokeLease(UInt64(bitPattern: id)))
  } answer: { (reply, turn) throws(EtcdFailure) in
    guard case .done = try Reply(reply) else { throw .unexpectedReply }
    turn.answerDone()
  }

  static func encode(_ id: UInt64, ttl: Int64, _ header: EtcdHeader, into output: inout [UInt8]) {
    header.encode(into: &output)
    output.append(field: 2, id)
    output.append(field: 3, UInt64(bitPattern: ttl))
  }
}

/// `LeaseTimeToLive`.
struct TimeToLiveCall: EtcdCall {
  private var id: UInt64 = 0
  private var wantsKeys = false
  private var keys: [[UInt8]] = []

  var heldByteCount: Int { keys.reduce(0) { $0 + $1.count } }

  mutating func take(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    let (id, wantsKeys) = try LeaseCalls.numbers(message)
    self.id = UInt64(bitPattern: id)
    self.wantsKeys = wantsKeys != 0
    turn.ask(.lease(self.id, limit: self.wantsKeys ? .max : 0))
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    let header = turn.header()
    do throws(EtcdFailure) {
      guard case .inspection(.lease(let lease, let page)) = try Reply(reply) else {
        throw .unexpectedReply
      }
      keys += page
      if wantsKeys, let last = page.last, keys.count < lease.keyCount, last.count < Self.keyLimit {
        return turn.ask(.leaseKeys(id, from: last + [0], limit: .max), .serializable)
      }
      turn.answer { output in
        LeaseCalls.encode(id, ttl: Int64(lease.remaining / 1000), header, into: &output)
        output.append(field: 4, lease.ttl / 1000)
        for key in keys { output.append(element: 5, key) }
      }
    } catch {
      guard error == .leaseNotFound else { throw error }
      // That a lease has ended is an answer, and no failure.
      turn.answer { LeaseCalls.encode(id, ttl: -1, header, into: &$0) }
    }
  }

  private static let keyLimit = CommandLimits.keyByteCount
}

/// `LeaseLeases`.
struct LeaseListCall: EtcdCall {
  private var leases: [UInt64] = []

  var heldByteCount: Int { 8 * leases.count }

  private static let pageLimit: UInt32 = 250

  func take(message: borrowing Span<UInt8>, _ turn: inout EtcdTurn) throws(EtcdFailure) {
    turn.ask(.leases(after: 0, limit: Self.pageLimit))
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    guard case .inspection(.leases(let page)) = try Reply(reply) else { throw .unexpectedReply }
    leases += page.map(\.id).filter { !AlarmCall.isAlarm($0) }
    if let last = page.last, page.count == Self.pageLimit {
      return turn.ask(.leases(after: last.id, limit: Self.pageLimit), .serializable)
    }
    let header = turn.header()
    turn.answer { output in
      header.encode(into: &output)
      for lease in leases { output.append(message: 2) { $0.append(field: 1, lease) } }
    }
  }
}

/// `LeaseKeepAlive`: a stream on which each message renews a lease.
struct KeepAliveCall: EtcdCall {
  /// What each message has come to: first the time to live is looked up, then the lease is renewed.
  private var steps: [Int: UInt64] = [:]
  private var lastStep = 0
  /// In milliseconds.
  private var times: [UInt64: UInt64] = [:]
  private var isFinished = false

  mutating func take(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    let id = UInt64(bitPattern: try LeaseCalls.numbers(message).first)
    let step = nextStep(for: id)
    if times[id] == nil {
      turn.ask(.lease(id, limit: 0), step: step)
    } else {
      turn.ask(.renewLeases([id]), step: step)
    }
  }

  private mutating func nextStep(for id: UInt64) -> Int {
    lastStep = lastStep % 0xFFFF + 1
    steps[lastStep] = id
    return lastStep
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    guard let id = steps.removeValue(forKey: step) else { return }
    do throws(EtcdFailure) {
      switch try Reply(reply) {
      case .inspection(.lease(let lease, _)):
        times[id] = lease.ttl
        return turn.ask(.renewLeases([id]), step: nextStep(for: id))
      case .renewed(let lives): answer(id, lives: lives.first ?? false, &turn)
      default: throw .unexpectedReply
      }
    } catch {
      guard error == .leaseNotFound else { throw error }
      answer(id, lives: false, &turn)
    }
  }

  private mutating func answer(_ id: UInt64, lives: Bool, _ turn: inout EtcdTurn) {
    if !lives { times[id] = nil }
    let time = times[id].map { Int64($0 / 1000) } ?? 0
    let header = turn.header()
    turn.send { LeaseCalls.encode(id, ttl: time, header, into: &$0) }
    if isFinished, steps.isEmpty { turn.end() }
  }

  mutating func finish(_ turn: inout EtcdTurn) {
    isFinished = true
    if steps.isEmpty { turn.end() }
  }
}
