import RoostBase
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostWire
import Testing

@testable import RoostFuzzer
@testable import RoostRedis

@Suite struct FuzzerTests {
  private let frontends: [Frontend] = [.http(routes: [.etcdGateway]), .etcd, .redis]

  private func plan(
    _ scenario: FuzzPlan.Scenario = .users,
    focus: FuzzProtocol? = .native,
    steps: Int = 60,
    seed: UInt64 = 1
  ) -> FuzzPlan {
    var plan = FuzzPlan(seed: seed, focus: focus)
    (plan.scenario, plan.scale, plan.stepCount) = (scenario, 256, steps)
    return plan
  }

  /// Returns the kinds of violations in a run that `sabotage` has tampered with.
  private func violations(
    in plan: FuzzPlan,
    after sabotage: (Fuzzer) -> Void
  )
    -> Set<FuzzReport.Violation>
  {
    let fuzzer = Fuzzer(plan, frontends: frontends)
    sabotage(fuzzer)
    return Set(fuzzer.run().violations.keys)
  }

  @Test(arguments: FuzzProtocol.allCases)
  func usersStayIsolatedAndManyRequestsSucceed(focus: FuzzProtocol) throws {
    let report = Fuzzer(plan(focus: focus, steps: 120), frontends: frontends).run()
    #expect(report.violations == [:])
    let requestCount = try #require(report.requestCounts[focus])
    #expect(requestCount > 100)
    #expect(report.successCounts[focus, default: 0] > requestCount / 4)
  }

  @Test(arguments: [FuzzPlan.Scenario.anonymous, .admin, .authDisabled])
  func otherScenariosPass(scenario: FuzzPlan.Scenario) {
    #expect(violations(in: plan(scenario, focus: nil)) { _ in } == [])
  }

  @Test func seedDeterminesRun() {
    let reports = (0..<2).map { _ in Fuzzer(plan(focus: nil), frontends: frontends).run() }
    #expect(reports[0].successCounts == reports[1].successCounts)
    #expect(reports[0].turnTimes.count == reports[1].turnTimes.count)
  }

  @Test func grammarsCoverEveryEtcdMethodAndRedisCommand() {
    let paths = Grammar.etcdText.split(whereSeparator: \.isWhitespace).map { String($0) }
    #expect(Set(EtcdMethod.allCases.map(\.rawValue)).subtracting(paths) == [])
    let words = Grammar.redisText.split { !$0.isUppercase && $0 != "_" }.map { String($0) }
    #expect(Set(CommandSpec.all.keys).subtracting(words) == [])
  }

  @Test(arguments: FuzzProtocol.allCases)
  func detectsLeakWhenUsersShareKeys(focus: FuzzProtocol) {
    let isDetected = (1...20).contains { seed in
      violations(in: plan(focus: focus, seed: seed)) { fuzzer in
        for name in ["alice", "bob"] {
          fuzzer.node.execute(.user(.set(Array(name.utf8), [.write([])])))
        }
      }.contains(.leak)
    }
    #expect(isDetected)
  }

  @Test(arguments: 0..<3)
  func scannerFindsBase64SecretSplitAcrossSends(offset: Int) {
    let value = [UInt8](repeating: 0, count: offset) + FuzzUser.bob.secret
    let text = Array(Base64.encode(value).utf8)
    var (other, owner) = (SecretScanner(recipient: .alice), SecretScanner(recipient: .bob))
    let results = [other.scan(Array(text[..<9])), other.scan(Array(text[9...])), owner.scan(text)]
    #expect(results.map { $0?.owner } == [nil, .bob, nil])
  }

  @Test(arguments: [Command.put("carol/k0"), .forceRelease(Array("carol/l0".utf8))])
  func detectsChangedCanary(command: Command) {
    #expect(violations(in: plan(steps: 1)) { $0.node.execute(command) } == [.canary])
  }

  @Test func detectsLogGrowthFromAnonymousClients() {
    let found = violations(in: plan(.anonymous)) {
      $0.node.execute(.user(.setAuthEnabled(false, initialAdmin: .none)))
    }
    #expect(found.contains(.logGrowth))
  }

  @Test func detectsUnansweredBystander() {
    #expect(
      violations(in: plan(steps: 1)) { $0.node.host.isDiskStalled = true }.contains(.bystander)
    )
  }

  @Test func detectsExceededServerLimits() {
    #expect(violations(in: plan(steps: 1)) { $0.node.maxTurnWork = 1000 } == [.workBudget])
    #expect(violations(in: plan(steps: 5)) { $0.maxBusyTurns = 1 } == [.livelock])
    let found = violations(in: plan(steps: 1)) { fuzzer in
      fuzzer.node.maxClientMemory = 0
      fuzzer.node.execute(.put("large", byteCount: 1 << 20))
    }
    #expect(found == [.clientMemory])
  }

  @Test(arguments: [true, false])
  func detectsSlowTurnOnlyIfRerunConfirmsIt(isRepeatable: Bool) {
    var (meters, calls) = (FuzzMeters(), UInt64(0))
    meters.cpuNanoseconds = {
      calls += 1
      return (isRepeatable ? calls : min(calls, 2)) * 200_000_000
    }
    let report = Fuzzer.run(plan(steps: 1), frontends: frontends, meters: meters)
    #expect(Array(report.violations.keys) == (isRepeatable ? [.slowTurn] : []))
  }

  @Test func detectsResidentMemoryGrowth() {
    var (meters, size) = (FuzzMeters(), UInt64(0))
    meters.residentByteCount = {
      size += 2 << 30
      return size
    }
    let report = Fuzzer.run(plan(steps: 1), frontends: frontends, meters: meters)
    #expect(Array(report.violations.keys) == [.residentMemory])
  }
}

extension Command {
  fileprivate static func put(_ key: String, byteCount: Int = 1) -> Command {
    .operation(.put(Put(key: Array(key.utf8), value: [UInt8](repeating: 7, count: byteCount))))
  }
}
