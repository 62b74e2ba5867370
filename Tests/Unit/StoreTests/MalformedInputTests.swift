import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Fuzzes the state machine with malformed requests, queries, and snapshots.
@Suite struct MalformedInputTests {
  /// Every request in a committed batch gets exactly one reply, which is the same on all replicas.
  // Invariants: A14, I1.
  @Test(arguments: UInt64(1)...scaled(1, full: 6))
  func corruptRequestsGetDeterministicReplies(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    var random = SplitMix64(seed: seed &+ 99)
    var first = Driver(limits: .tiny)
    var second = Driver(limits: .tiny)
    for _ in 0..<800 {
      var payload: [UInt8] = []
      let requests = workload.batch()
      for request in requests {
        var bytes = request.encoded()
        for _ in 0..<random.below(3) { Self.corrupt(&bytes, &random) }
        RequestBatch.append(bytes.span, to: &payload)
      }
      first.time = workload.time
      second.time = workload.time
      let replies = try first.apply(payload)
      #expect(replies.count == requests.count)
      #expect(try second.apply(payload) == replies)
      #expect(first.state.stateHash == second.state.stateHash)
      for reply in replies { workload.observe(reply) }
      var query = workload.query().encoded()
      Self.corrupt(&query, &random)
      var response: [UInt8] = []
      first.state.read(query.span, into: &response)
      _ = try Reply(decodingAll: response)
    }
  }

  private static func corrupt(_ bytes: inout [UInt8], _ random: inout SplitMix64) {
    guard !bytes.isEmpty else { return }
    let offset = Int(random.below(UInt64(bytes.count)))
    switch random.below(5) {
    case 0: bytes[offset] = UInt8(truncatingIfNeeded: random.next())
    case 1: bytes[offset] = .max
    case 2: bytes.removeSubrange(offset...)
    case 3: bytes.insert(0, at: offset)
    default:
      // Over many iterations, this sets every integer field to its maximum value.
      for index in offset..<min(offset + 8, bytes.count) { bytes[index] = .max }
    }
  }

  // Invariants: I1.
  @Test(arguments: UInt64(1)...scaled(1, full: 4))
  func invalidBatchFramingProducesOnlyFailures(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    for _ in 0..<500 {
      var driver = Driver()
      let payload = (0..<random.below(60)).map { _ in UInt8(truncatingIfNeeded: random.next() >> 3)
      }
      let replies = try driver.apply(payload)
      #expect(
        replies.allSatisfy { reply in
          if case .failure = reply { true } else { false }
        }
      )
    }
  }

  // Invariants: D6.
  @Test(arguments: UInt64(1)...scaled(1, full: 4))
  func rejectsCorruptSnapshots(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    var driver = Driver()
    for _ in 0..<150 {
      driver.time = workload.time
      for reply in try driver.apply(workload.batch()) { workload.observe(reply) }
    }
    let chunk = driver.state.snapshotChunks().flatMap { $0 }
    var random = SplitMix64(seed: seed)
    for _ in 0..<400 {
      var corrupted = chunk
      Self.corrupt(&corrupted, &random)
      guard corrupted != chunk else { continue }
      #expect(throws: WireError.self) { try ReplicatedState(chunks: [corrupted]) }
    }
  }

  @Test(arguments: [4, 7, 128] as [UInt8])
  func rejectsUnknownAcquireFlags(flags: UInt8) {
    var bytes = Acquire([Acquire.Target([1])], parent: UInt64(flags & 2)).encoded()
    bytes[0] = flags
    #expect(throws: WireError.invalid("acquire flags")) { try Acquire(decodingAll: bytes) }
  }

  // Invariants: F20, H2.
  @Test func extremeTimestampsAndTTLsDoNotOverflow() throws {
    var driver = Driver()
    driver.time = .max - 10
    let identity = RequestIdentity.oneShot(OneShotID(high: 1, low: 1), expiry: ClusterTime(.max))
    let reply = try driver.apply(identity, .openSession(OpenSession(ttl: 1000)))
    #expect(reply == .failure(Failure(.invalidTTL, detail: 1000)))
    for ttl: UInt64 in [0, 99, 366 * 86_400_000 + 1, .max] {
      var freshDriver = Driver()
      let session = try freshDriver.openSession()
      let rejection = try freshDriver.apply(requestID(session, 1), .grantLease(ttl: ttl))
      #expect(rejection == .failure(Failure(.invalidTTL, detail: ttl)))
    }
  }
}
