import RoostBase
import RoostWire

/// Leases: etcd tells their times in seconds.
enum LeaseCalls {
  /// The shortest and the longest that etcd grants, and the longest that Roost does, in seconds.
  private static let minTTL: Int64 = 2
  private static let maxEtcdTTL: Int64 = 9_000_000_000
  private static let maxTTL: Int64 = 366 * 86_400

  /// The numbers that a request may have as its first two fields: an id or a time, and what else there is.
  static func numbers(
    _ message: borrowing Span<UInt8>
  ) throws(EtcdError) -> (first: Int64, second: Int64) {
    try EtcdError.reading(message) { (input) throws(WireError) in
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
  static func grantedTTL(_ seconds: Int64) throws(EtcdError) -> UInt64 {
    guard seconds <= maxEtcdTTL else { throw .leaseTTLTooLarge }
    return UInt64(min(max(seconds, minTTL), maxTTL)) * 1000
  }

  static let grant = UnaryCall { (message, turn) throws(EtcdError) in
    let (seconds, id) = try numbers(message)
    let ttl = try grantedTTL(seconds)
    let name = UInt64(bitPattern: id)
    turn.submit(id == 0 ? .grantLease(ttl: ttl) : .grantNamedLease(id: name, ttl: ttl))
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .leaseGranted(let id, let ttl) = try Reply(reply) else { throw .unexpectedReply }
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      output.append(field: 2, id)
      output.append(field: 3, ttl / 1000)
    }
  }

  static let revoke = UnaryCall { (message, turn) throws(EtcdError) in
    let id = try numbers(message).first
    turn.submit(.revokeLease(UInt64(bitPattern: id)))
  } answer: { (reply, turn) throws(EtcdError) in
    guard case .done = try Reply(reply) else { throw .unexpectedReply }
    turn.respondWithHeader()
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

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let (id, wantsKeys) = try LeaseCalls.numbers(message)
    self.id = UInt64(bitPattern: id)
    self.wantsKeys = wantsKeys != 0
    turn.submit(.lease(self.id, limit: self.wantsKeys ? .max : 0))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let header = turn.header()
    do throws(EtcdError) {
      guard case .inspection(.lease(let lease, let page)) = try Reply(reply) else {
        throw .unexpectedReply
      }
      keys += page
      if wantsKeys, let last = page.last, keys.count < lease.keyCount, last.count < Self.keyLimit {
        return turn.submit(.leaseKeys(id, from: last + [0], limit: .max), .serializable)
      }
      turn.respond { output in
        LeaseCalls.encode(id, ttl: Int64(lease.remaining / 1000), header, into: &output)
        output.append(field: 4, lease.ttl / 1000)
        for key in keys { output.append(element: 5, key) }
      }
    } catch {
      guard error == .leaseNotFound else { throw error }
      // That a lease has ended is an answer, and no failure.
      turn.respond { LeaseCalls.encode(id, ttl: -1, header, into: &$0) }
    }
  }

  private static let keyLimit = CommandLimits.keyByteCount
}

/// `LeaseLeases`.
struct LeaseListCall: EtcdCall {
  private var leases: [UInt64] = []

  var heldByteCount: Int { 8 * leases.count }

  private static let pageLimit: UInt32 = 250

  func handle(message: borrowing Span<UInt8>, _ turn: inout EtcdTurn) throws(EtcdError) {
    turn.submit(.leases(after: 0, limit: Self.pageLimit))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard case .inspection(.leases(let page)) = try Reply(reply) else { throw .unexpectedReply }
    leases += page.map(\.id).filter { !AlarmCall.isAlarm($0) }
    if let last = page.last, page.count == Self.pageLimit {
      return turn.submit(.leases(after: last.id, limit: Self.pageLimit), .serializable)
    }
    let header = turn.header()
    turn.respond { output in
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

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let id = UInt64(bitPattern: try LeaseCalls.numbers(message).first)
    let step = nextStep(for: id)
    if times[id] == nil {
      turn.submit(.lease(id, limit: 0), step: step)
    } else {
      turn.submit(.renewLeases([id]), step: step)
    }
  }

  private mutating func nextStep(for id: UInt64) -> Int {
    lastStep = lastStep % 0xFFFF + 1
    steps[lastStep] = id
    return lastStep
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard let id = steps.removeValue(forKey: step) else { return }
    do throws(EtcdError) {
      switch try Reply(reply) {
      case .inspection(.lease(let lease, _)):
        times[id] = lease.ttl
        return turn.submit(.renewLeases([id]), step: nextStep(for: id))
      case .renewed(let lives): respond(id, lives: lives.first ?? false, &turn)
      default: throw .unexpectedReply
      }
    } catch {
      guard error == .leaseNotFound else { throw error }
      respond(id, lives: false, &turn)
    }
  }

  private mutating func respond(_ id: UInt64, lives: Bool, _ turn: inout EtcdTurn) {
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
