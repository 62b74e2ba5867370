import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Tests the division of memory, and the states that a process can load.
@Suite struct MemoryBudgetTests {
  private static func budget(_ mebibytes: Int, maxQuota: Int? = nil) -> MemoryBudget {
    MemoryBudget(processByteCount: mebibytes << 20, maxQuota: maxQuota)
  }

  private static func load(
    _ state: ReplicatedState,
    in budget: MemoryBudget,
    omitsValues: Bool = false
  ) throws -> ReplicatedState {
    var decoder = StateDecoder()
    decoder.budget = budget
    decoder.omitsValues = omitsValues
    for chunk in state.snapshotChunks() { try decoder.add(chunk) }
    return try decoder.finish()
  }

  @Test func quotaIsThreeEighthsOfMemoryAfterOverhead() {
    let budgets: [MemoryBudget] = [
      Self.budget(64), Self.budget(256), Self.budget(512), Self.budget(8320),
      Self.budget(512, maxQuota: 5 << 20), Self.budget(512, maxQuota: 1 << 40),
      MemoryBudget(processByteCount: .max, maxQuota: 5 << 20), .unlimited,
    ]
    let expected: [Int?] = [12, 48, 144, 3072, 5, 144, 5, nil]
    #expect(budgets.map { $0.quota.map { $0 >> 20 } } == expected)
    // Lowering the limit must not keep a node from loading the data that it already has.
    #expect(budgets[4].fits(300 << 20) && MemoryBudget.unlimited.fits(1 << 60))
  }

  @Test(arguments: [128, 512, 65_536])
  func pressureRisesWithUsageAndFallsLater(mebibytes: Int) {
    let budget = Self.budget(mebibytes)
    let percent = budget.processByteCount / 100
    let samples: [(percentage: Int, previous: MemoryPressure)] = [
      (79, .normal), (80, .normal), (89, .high), (90, .high), (85, .exhausted), (84, .exhausted),
    ]
    let pressures = samples.map { budget.pressure(at: $0.percentage * percent, after: $0.previous) }
    #expect(pressures == [.normal, .high, .high, .exhausted, .exhausted, .high])
  }

  @Test(arguments: [29, 47, 48, 49, 1000, 1 << 20] as [UInt64])
  func shortageNamesMemoryWhoseQuotaHoldsState(mebibytes: UInt64) throws {
    let footprint = mebibytes << 20 + 12_345
    let words = try #require(Self.budget(64).shortage(for: footprint)).split(separator: " ")
    let numbers = words.compactMap { Int($0) }
    try #require(numbers.count == 3 && numbers[0] == mebibytes + 1 && numbers[2] == 64)
    let quota = try #require(Self.budget(numbers[1]).quota)
    #expect((footprint..<footprint + 2 << 20).contains(UInt64(quota)))
  }

  @Test func decoderRejectsStateThatDoesNotFitAndCanStillVerifyIt() throws {
    var driver = Driver()
    // Most of the footprint is history.
    for _ in 0..<4 { _ = try driver.transact([.put(Put(key: [1], value: Self.largeValue))]) }
    let message = """
      not enough memory: about 2 MiB of data and history need a node with 12 MiB, but this \
      process may use 2 MiB
      """
    let state = driver.state
    #expect(throws: WireError.incompatible(message)) { try Self.load(state, in: Self.budget(2)) }
    #expect(try Self.load(state, in: Self.budget(12)) == state)
    let verified = try Self.load(state, in: .unlimited, omitsValues: true)
    #expect(verified.stateHash == state.stateHash && verified.memoryByteCount < 100_000)
  }

  private static let largeValue = [UInt8](repeating: 7, count: 300_000)

  /// The footprint peaks when a full store is emptied in one revision and then refilled.
  @Test(arguments: [0, 100, 2000])
  func everyAcceptedStateFits(valueSize: Int) throws {
    let budget = MemoryBudget(processByteCount: 256 << 10)
    var driver = Driver()
    driver.state.limits.largeRevisionBytes = 1000
    driver.state.limits.cleanupSteps = 2
    driver.state.settings[.supportedQuota] = UInt64(try #require(budget.quota))
    var peak = driver.state
    var key = UInt64(0)
    for _ in 0..<3 {
      while !driver.state.isStorageFull {
        key += 1
        let put = Put(key: key.bigEndianBytes, value: [UInt8](repeating: 1, count: valueSize))
        _ = try driver.applyOneShot(.operation(.put(put)), as: .none)
        if driver.state.footprint > peak.footprint { peak = driver.state }
      }
      _ = try driver.applyOneShot(.operation(.deleteRange(DeleteRange(.all))), as: .none)
      if driver.state.footprint > peak.footprint { peak = driver.state }
    }
    #expect(peak.footprint > peak.storageQuota)
    #expect(try Self.load(peak, in: budget) == peak)
  }
}
