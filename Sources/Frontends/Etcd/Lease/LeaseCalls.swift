import RoostBase
import RoostCodec
import RoostWire

/// The `LeaseGrant` and `LeaseRevoke` RPCs, along with helpers for the other lease calls.
enum LeaseCalls {
  /// The minimum TTL that etcd grants, in seconds.
  ///
  /// The two maximums below are also in seconds.
  private static let minTTL: Int64 = 2
  private static let maxEtcdTTL: Int64 = 9_000_000_000
  private static let maxTTL: Int64 = 366 * 86_400

  /// Clamps a requested TTL to the supported range and converts it to milliseconds.
  static func grantedTTL(_ seconds: Int64) throws(EtcdError) -> UInt64 {
    guard seconds <= maxEtcdTTL else { throw .leaseTTLTooLarge }
    return UInt64(min(max(seconds, minTTL), maxTTL)) * 1000
  }

  static let grant = AppliedWriteCall { (fields) throws(EtcdError) in
    let ttl = try grantedTTL(fields.signed(1))
    let id = fields.integers[2]
    return id == 0 ? .grantLease(ttl: ttl) : .grantNamedLease(id: id, ttl: ttl)
  }

  static let revoke = AppliedWriteCall { .revokeLease($0.integers[1]) }

  static func encode(_ id: UInt64, ttl: Int64, _ header: EtcdHeader, into output: inout [UInt8]) {
    header.encode(into: &output)
    output.append(field: 2, id)
    output.append(field: 3, UInt64(bitPattern: ttl))
  }
}

/// Implements the `LeaseTimeToLive` RPC.
struct TimeToLiveCall: EtcdCall {
  private var id: UInt64 = 0
  private var includesKeys = false
  private var keys = CollectedList()
  private var keyCount = 0

  var heldByteCount: Int { keys.byteCount }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let fields = try ProtobufFields(message)
    id = fields.integers[1]
    includesKeys = fields.integers[2] != 0
    guard !includesKeys || scope.acquire(.collect) else { return }
    scope.submit(.lease(id, limit: includesKeys ? .max : 0))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let header = scope.header()
    do throws(EtcdError) {
      guard case .inspection(.lease(let lease, let page)) = try Reply(reply) else {
        throw .unexpectedReply
      }
      try keys.append { output in for key in page { output.append(element: 5, key) } }
      keyCount += page.count
      scope.context.budget.charge(keys: page.count)
      if includesKeys, let last = page.last, keyCount < lease.keyCount,
        last.count < CommandLimits.keyByteCount
      {
        return scope.submit(.leaseKeys(id, from: last + [0], limit: .max), .serializable)
      }
      keys.respond(&scope) { output in
        LeaseCalls.encode(id, ttl: Int64(lease.remaining / 1000), header, into: &output)
        output.append(field: 4, lease.ttl / 1000)
      }
    } catch {
      guard error == .leaseNotFound else { throw error }
      // etcd reports a missing or expired lease with a TTL of -1 instead of an error.
      scope.respond { LeaseCalls.encode(id, ttl: -1, header, into: &$0) }
    }
  }
}

/// Implements the `LeaseLeases` RPC, which lists all leases.
struct LeaseListCall: EtcdCall {
  private var leases = CollectedList()

  var heldByteCount: Int { leases.byteCount }

  private static let pageLimit: UInt32 = 250

  func handle(message: borrowing Span<UInt8>, _ scope: inout EtcdScope) throws(EtcdError) {
    guard scope.acquire(.collect) else { return }
    scope.submit(.leases(after: 0, limit: Self.pageLimit))
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard case .inspection(.leases(let page)) = try Reply(reply) else { throw .unexpectedReply }
    try leases.append { output in
      for lease in page {
        output.append(message: 2) { $0.append(field: 1, lease.id) }
      }
    }
    scope.context.budget.charge(keys: page.count)
    if let last = page.last, page.count == Self.pageLimit {
      return scope.submit(.leases(after: last.id, limit: Self.pageLimit), .serializable)
    }
    let header = scope.header()
    leases.respond(&scope, header.encode)
  }
}

/// Implements the `LeaseKeepAlive` stream, on which each message renews one lease.
struct KeepAliveCall: EtcdCall {
  /// The number of cached TTLs at which the cache starts over.
  private static let cacheCapacity = 1 << 16
  /// The time after a response from which a renewal is taken to come from a timer.
  ///
  /// A caller that waits for each response opens a new stream, or sends its next renewal at once.
  private static let quietPeriod = Duration.milliseconds(250)

  /// The lease of each in-flight TTL lookup or renewal, keyed by step.
  private var pendingLeases: [Int: (id: UInt64, ttl: UInt64)] = [:]
  private var lastStep = 0
  /// The TTL of each lease in milliseconds, which is looked up before its first renewal.
  private var cachedTTLs: [UInt64: UInt64] = [:]
  private var quietAt = Instant.distantFuture
  private var isHalfClosed = false

  var retainedByteCount: Int { 40 * (cachedTTLs.capacity + pendingLeases.capacity) }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let id = try ProtobufFields(message).integers[1]
    let step = nextStep(for: id)
    if cachedTTLs[id] == nil {
      scope.submit(.lease(id, limit: 0), step: step)
    } else if scope.context.now >= quietAt {
      scope.submit(backgroundRenewal: .renewLeases([id]), step: step)
    } else {
      scope.submit(.renewLeases([id]), step: step)
    }
  }

  private mutating func nextStep(for id: UInt64) -> Int {
    lastStep = lastStep % 0xFFFF + 1
    pendingLeases[lastStep] = (id, cachedTTLs[id] ?? 0)
    return lastStep
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    guard let (id, ttl) = pendingLeases.removeValue(forKey: step) else { return }
    do throws(EtcdError) {
      switch try Reply(reply) {
      case .inspection(.lease(let lease, _)):
        if cachedTTLs.count == Self.cacheCapacity { cachedTTLs = [:] }
        cachedTTLs[id] = lease.ttl
        return scope.submit(.renewLeases([id]), step: nextStep(for: id))
      case .renewed(let results): respond(id, ttl: results.first == true ? ttl : nil, &scope)
      default: throw .unexpectedReply
      }
    } catch {
      guard error == .leaseNotFound else { throw error }
      respond(id, ttl: nil, &scope)
    }
  }

  /// Reports a renewal with the lease's TTL in milliseconds, or `nil` if the lease doesn't exist.
  private mutating func respond(_ id: UInt64, ttl: UInt64?, _ scope: inout EtcdScope) {
    if ttl == nil { cachedTTLs[id] = nil }
    quietAt = scope.context.now.advanced(by: Self.quietPeriod)
    let header = scope.header()
    scope.send { LeaseCalls.encode(id, ttl: Int64((ttl ?? 0) / 1000), header, into: &$0) }
    if isHalfClosed, pendingLeases.isEmpty { scope.end() }
  }

  mutating func handleEndOfStream(_ scope: inout EtcdScope) {
    isHalfClosed = true
    if pendingLeases.isEmpty { scope.end() }
  }
}
