import RoostBase
@testable import RoostServer
import Testing

@Suite struct ReadSchedulerTests {
  private var reads = ReadScheduler(maxBytesPerTurn: 320_000)
  private let ids = (0..<3).map { ConnectionID(token: $0) }

  @Test mutating func defersOnlyClientReadsWhenBudgetIsExhausted() {
    reads.beginTurn(now: .ms(0), previousTurn: .ms(0))
    reads.enqueue(ids[0], isMember: true)
    reads.enqueue(ids[1], isMember: false)
    reads.resume(ids[2])
    reads.didReadFromClient(byteCount: 320_000)
    #expect(reads.nextMember() == ids[0])
    #expect(reads.nextClient() == nil)
    #expect(reads.nextResumedClient() == nil)
    reads.beginTurn(now: .ms(1), previousTurn: .ms(0))
    #expect(reads.nextClient() == ids[1])
    #expect(reads.nextResumedClient() == ids[2])
  }

  @Test mutating func splitsBudgetAmongClientsAndIgnoresIdleTime() {
    reads.beginTurn(now: .ms(5000), previousTurn: .ms(0))
    #expect(reads.clientReadLimit == ReadScheduler.maxReadSize)
    for id in ids { reads.enqueue(id, isMember: false) }
    #expect(reads.clientReadLimit == 80_000)
  }

  @Test mutating func slowTurnsShrinkBudgetAndFastTurnsRestoreIt() {
    reads.resume(ids[0])
    let limits = [200, 200, 200, 200, 200, 1, 1].map { (elapsed: UInt64) in
      reads.beginTurn(now: .ms(elapsed), previousTurn: .ms(0))
      return reads.clientReadLimit / 1000
    }
    #expect(limits == [160, 80, 40, 20, 20, 40, 80])
  }
}
