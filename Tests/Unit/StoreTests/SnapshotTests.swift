import RoostBase
import RoostStore
import TestSupport
import Testing

extension ReplicatedState {
  /// Encodes the state as a snapshot and returns its chunks.
  func snapshotChunks() -> [[UInt8]] {
    var encoder = StateEncoder(of: self)
    var chunks: [[UInt8]] = []
    while let chunk = encoder.nextChunk() { chunks.append(chunk) }
    return chunks
  }

  init(chunks: [[UInt8]]) throws {
    var decoder = StateDecoder()
    for chunk in chunks { try decoder.add(chunk) }
    self = try decoder.finish()
  }
}

extension StateLimits {
  /// Limits that are small enough for a random workload to reach all of them.
  static var tiny: StateLimits {
    var limits = StateLimits()
    limits.requestWindow = 16
    limits.storedReplyBytes = 600
    limits.sessions = 5
    limits.leases = 12
    limits.lockRequests = 20
    limits.bindings = 3
    limits.oneShots = 10
    limits.oneShotBytes = 500
    limits.totalStoredReplyBytes = 2000
    limits.maxOneShotTTL = 1_500_000_000
    limits.replyBytes = 700
    limits.scanKeys = 12
    limits.cleanupSteps = 3
    limits.historyRevisions = 20
    limits.historyAge = 1_000_000_000
    limits.historyBytes = 4000
    limits.pageKeys = 6
    limits.pageBytes = 400
    limits.maxListItems = 4
    return limits
  }
}

@Suite struct SnapshotTests {
  /// The original and restored states must produce identical replies, events, and snapshots.
  // Invariants: E4, A13, D11.
  @Test(arguments: UInt64(1)...scaled(1, full: 12))
  func restoredStateBehavesLikeOriginal(seed: UInt64) throws {
    let limitCount = Mirror(reflecting: StateLimits()).children.count
    #expect(StateLimits().encoded().count == 8 * limitCount, "a snapshot must store every limit")
    var workload = RandomWorkload(seed: seed)
    var original = Driver(limits: seed % 2 == 0 ? .tiny : StateLimits())
    var restored = original
    for step in 0..<600 {
      if workload.random.chance(1, in: 40) {
        let chunks = original.state.snapshotChunks()
        restored.state = try ReplicatedState(chunks: chunks)
        #expect(restored.state.snapshotChunks() == chunks)
      }
      let batch = workload.batch()
      original.time = workload.time
      restored.time = workload.time
      let replies = try original.apply(batch)
      #expect(try restored.apply(batch) == replies)
      #expect(restored.output.eventBytes == original.output.eventBytes)
      #expect(restored.state.stateHash == original.state.stateHash, "step \(step)")
      #expect(restored.state.nextDeadline == original.state.nextDeadline)
      for reply in replies { workload.observe(reply) }
      let query = workload.query()
      let responses = try (restored.read(query), original.read(query))
      try #require(responses.0 == responses.1, "\(query) \(responses)")
    }
    #expect(restored.state.snapshotChunks() == original.state.snapshotChunks())
  }
}
