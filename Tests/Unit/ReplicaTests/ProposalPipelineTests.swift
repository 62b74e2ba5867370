import RoostBase
import RoostRaft
import RoostWire
import Testing

@testable import RoostReplica

@Suite struct ProposalPipelineTests {
  private var pipeline = ProposalPipeline()
  private let waiter = Waiter.client(ClientTicket(connection: 1, correlationID: 1))

  private mutating func add(_ request: [UInt8], by user: UInt64 = 0) {
    pipeline.add(RequestHeader(request.span), request.span, of: .init(user: user), from: waiter)
  }

  private mutating func propose(at index: UInt64, byteCount: Int = 1) {
    let chunk = OpenBatch.Chunk(bytes: Array(repeating: 0, count: byteCount), waiters: [waiter])
    pipeline.didPropose(chunk, at: LogPosition(term: Term(1), index: LogIndex(index)))
    pipeline.didStartWrite(
      WriteTicket(index),
      through: LogIndex(index),
      byteCount: byteCount,
      now: .ms(0)
    )
  }

  @Test mutating func splitsLargeBatchIntoEntries() {
    let request = [UInt8](repeating: 0, count: 30 << 10)
    for _ in 0..<3 { add(request) }
    let counts = pipeline.takeBatch().chunks.map(\.waiters.count)
    #expect(counts == [2, 1])
    #expect(pipeline.isEmpty)
  }

  @Test mutating func proposesRenewalAheadOfFullBacklog() {
    let large = [UInt8](repeating: 0, count: 1 << 20)
    while pipeline.batch.hasCapacity(for: RequestHeader(large.span), large.span, of: 0) {
      add(large)
    }
    let renewal = Request(.node, .renewLeases([1])).encoded()
    add(renewal)
    var sizes: [[Int]] = []
    while pipeline.hasBatch {
      sizes.append(pipeline.takeBatch().chunks.map { $0.bytes.count >> 20 })
    }
    #expect(sizes == [[0, 1, 1, 1]] + Array(repeating: [1, 1, 1], count: 20))
  }

  @Test mutating func oneSenderCannotFillRenewalQueue() throws {
    let flood = Request(.node, .renewLeases(Array(repeating: 1, count: 2000))).encoded()
    for _ in 0..<1000 { add(flood) }
    let renewal = Request(.node, .renewLeases([2])).encoded()
    add(renewal, by: 1)
    let chunks = pipeline.takeBatch().chunks
    #expect(try #require(chunks.first).bytes.suffix(8) == renewal.suffix(8))
    // The rest of the flood waits until this part has been applied.
    for chunk in chunks { pipeline.didPropose(chunk, at: LogPosition(term: Term(1), index: .zero)) }
    #expect(pipeline.hasBatch && !pipeline.hasProposableRequests)
  }

  @Test(arguments: [0, 1 << 20])
  mutating func usersTakeTurnsInBacklog(valueSize: Int) {
    let put = Put(key: [1], value: Array(repeating: 0, count: valueSize))
    let operation: Operation = valueSize > 0 ? .put(put) : .deleteRange(DeleteRange(.all))
    let request = Request(.node, .operation(operation)).encoded()
    func hasCapacity(_ user: UInt64) -> Bool {
      pipeline.batch.hasCapacity(for: RequestHeader(request.span), request.span, of: user)
    }
    while hasCapacity(1) { add(request, by: 1) }
    #expect(hasCapacity(2))
    add(request, by: 2)
    let users = pipeline.takeBatch().chunks.map(\.user)
    #expect(users.prefix(3) == [1, 1, 2])
  }

  @Test mutating func limitsUnappliedWorkSoThatRenewalsAreNotDelayed() throws {
    let expensive = Request(.node, .operation(.deleteRange(DeleteRange(.all)))).encoded()
    var index: UInt64 = 0
    // Adds 1,000 requests, and returns the number that can be proposed before any is applied.
    func proposeAndApply(workPerRequest: Int) -> Int {
      for _ in 0..<1000 { add(expensive) }
      let chunks = pipeline.takeBatch().chunks
      let positions = chunks.indices.map {
        LogPosition(term: Term(1), index: LogIndex(index + UInt64($0)))
      }
      index += UInt64(chunks.count)
      for (chunk, position) in zip(chunks, positions) { pipeline.didPropose(chunk, at: position) }
      #expect(!pipeline.hasProposableRequests)
      add(Request(.node, .keepAlive).encoded())
      #expect(pipeline.takeBatch().chunks.map(\.waiters.count) == [1])
      for (chunk, position) in zip(chunks, positions) {
        pipeline.didApply(
          work: workPerRequest * chunk.waiters.count,
          at: position,
          isFinished: true
        )
        _ = pipeline.takeProposal(through: position.index)
      }
      _ = pipeline.abandonBatch()
      return chunks.reduce(0) { $0 + $1.waiters.count }
    }
    let counts = [5000, 2 << 20, 2 << 20].map { proposeAndApply(workPerRequest: $0) }
    #expect(counts == [256, 256, 8])
  }

  @Test mutating func limitsUnsyncedWrites() {
    propose(at: 1)
    propose(at: 2)
    #expect(!pipeline.canPropose(commitIndex: .zero, now: .ms(100)))
    pipeline.didPersist(through: WriteTicket(1))
    #expect(pipeline.canPropose(commitIndex: .zero, now: .ms(100)))
  }

  @Test mutating func bypassesSlowDiskUntilBacklogIsFull() {
    propose(at: 1)
    propose(at: 2)
    #expect(!pipeline.canPropose(commitIndex: LogIndex(2), now: .ms(49)))
    #expect(pipeline.canPropose(commitIndex: LogIndex(2), now: .ms(50)))
    propose(at: 3, byteCount: 16 << 20)
    #expect(!pipeline.canPropose(commitIndex: LogIndex(3), now: .ms(50)))
  }

  @Test mutating func returnsEachWaiterOnce() {
    propose(at: 2)
    #expect(pipeline.takeProposal(through: LogIndex(1)) == nil)
    #expect(pipeline.takeWaiters() == [[waiter]])
    #expect(pipeline.takeProposal(through: LogIndex(2))?.waiters == [])
    propose(at: 3)
    pipeline.markLevelChange(at: LogIndex(4))
    #expect(pipeline.abandonProposals() == [[waiter]])
    #expect(pipeline.isEmpty && !pipeline.hasLevelChange(after: .zero))
  }
}
