import RoostBase
import RoostCLI
import RoostEtcd
import RoostWire
import TestSupport
import Testing

@testable import RoostFuzzer
@testable import RoostRedis
@testable import kvsim

@Suite struct FuzzGrammarTests {
  @Test func grammarsCoverEveryEtcdMethodAndRedisCommand() {
    let paths = Grammar.etcdText.split(whereSeparator: \.isWhitespace).map { String($0) }
    #expect(Set(EtcdMethod.allCases.map(\.rawValue)).subtracting(paths) == [])
    let words = Grammar.redisText.split { !$0.isUppercase && $0 != "_" }.map { String($0) }
    #expect(Set(CommandSpec.all.keys).subtracting(words) == [])
  }

  @Test(.slow) func scriptsCallEveryLuaLibraryFunction() {
    let input = InputGenerator(random: SplitMix64(seed: 1), scale: 256)
    var called: Set<String> = []
    for _ in 0..<1500 {
      input.beginRequest(by: .alice)
      for head in input.expand("lua").split(separator: UInt8(ascii: "(")) {
        let name = head.reversed().prefix {
          $0 == 46 || $0 == 49 || $0 == 95 || (97...122).contains($0)
        }
        called.insert(String(decoding: name.reversed(), as: UTF8.self))
      }
    }
    // These two are called through `pcall`.
    #expect(
      Set(LibraryFunction.allCases.map(\.rawValue)).subtracting(called) == ["error", "assert"]
    )
  }

  @Test(arguments: 0..<3)
  func scannerFindsBase64SecretSplitAcrossSends(offset: Int) {
    let value = [UInt8](repeating: 0, count: offset) + FuzzUser.bob.secret
    let text = Array(Base64.encode(value).utf8)
    var other = SecretScanner(recipient: .alice)
    var owner = SecretScanner(recipient: .bob)
    let results = [other.scan(Array(text[..<9])), other.scan(Array(text[9...])), owner.scan(text)]
    #expect(results.map { $0?.owner } == [nil, .bob, nil])
  }
}

#if os(Linux)
/// Runs the fuzzer against real nodes, some of which are sabotaged to test its checkers.
@Suite(.realTime, .hangTimeout, .requires(.tls)) struct FuzzerTests {
  private func run(
    _ scenario: FuzzPlan.Scenario = .users,
    focus: FuzzProtocol? = .native,
    steps: Int = 60,
    seed: UInt64 = 1,
    slowTurn: Duration = .zero,
    sabotage: (FuzzCluster) -> Void = { _ in }
  ) throws -> FuzzReport {
    var plan = FuzzPlan(seed: seed, focus: focus)
    plan.scenario = scenario
    plan.scale = 256
    plan.stepCount = steps
    // On a busy machine, a debug node that runs scripts can take a minute to serve a new client.
    // Only the limits on its CPU time are independent of the load, so lift those on real time.
    var limits = FuzzLimits(stallNanoseconds: 10_000_000_000, byteCount: 512 << 20)
    limits.timeout = patience * 5
    limits.slowTurn = slowTurn
    let nodes = try NodeProcess.startCluster(
      executable: buildDirectory + "/kvd",
      options: ["--handshake-timeout=1h", "--frame-timeout=1h"],
      byteCount: limits.byteCount
    )
    let fuzzer = Fuzzer(plan, targets: nodes, limits: limits)
    sabotage(fuzzer.cluster)
    return fuzzer.run()
  }

  @Test(.slow, arguments: FuzzProtocol.allCases)
  func usersStayIsolatedAndManyRequestsSucceed(focus: FuzzProtocol) throws {
    // The requests depend on the timing of the replies, so one run may be too small a sample.
    var requestCount = 0
    var successCount = 0
    for seed in UInt64(1)...5 where requestCount <= 100 || successCount <= requestCount / 4 {
      let report = try run(focus: focus, steps: 120, seed: seed)
      #expect(report.violations == [:], "seed \(seed)")
      requestCount += report.requestCounts[focus, default: 0]
      successCount += report.successCounts[focus, default: 0]
    }
    #expect(requestCount > 100)
    #expect(successCount > requestCount / 4)
  }

  @Test(.slow, arguments: [FuzzPlan.Scenario.anonymous, .readers, .admin, .authDisabled])
  func otherScenariosPass(scenario: FuzzPlan.Scenario) throws {
    #expect(try run(scenario, focus: nil).violations == [:])
  }

  @Test(.slow, arguments: FuzzProtocol.allCases)
  func detectsLeakWhenUsersShareKeys(focus: FuzzProtocol) throws {
    let isDetected = try (1...20).contains { seed in
      try run(focus: focus, seed: seed) { node in
        for name in ["alice", "bob"] { node.execute(.user(.set(Array(name.utf8), [.write([])]))) }
      }.violations[.leak] != nil
    }
    #expect(isDetected)
  }

  @Test(
    .slow,
    arguments: [
      (Command.operation(.put(Put(key: Array("carol/k0".utf8), value: []))), .canary),
      (.forceRelease(Array("carol/l0".utf8)), .canary),
      (.setAlarm(Alarm(.noSpace, member: 1), isActive: true), .bystander),
    ] as [(Command, FuzzReport.Violation)]
  )
  func detectsHarmToThirdUser(command: Command, violation: FuzzReport.Violation) throws {
    #expect(Array(try run(steps: 1) { $0.execute(command) }.violations.keys) == [violation])
  }

  @Test(.slow) func detectsLogGrowthFromAnonymousClients() throws {
    let report = try run(.anonymous) {
      $0.execute(.user(.setAuthEnabled(false, initialAdmin: .none)))
    }
    #expect(report.violations[.logGrowth] != nil)
  }

  @Test(.slow) func measuresMemoryAndCPUTimeOfProcess() throws {
    let report = try run {
      $0.limits.stallNanoseconds = 0
      $0.limits.byteCount = 1 << 20
    }
    #expect(report.violations[.memory] != nil && report.violations[.stall] != nil)
  }

  @Test(.slow, arguments: 0..<3) func detectsCrash(index: Int) throws {
    let report = try run { ($0.targets[index] as? NodeProcess)?.process.kill() }
    #expect(report.violations[.crash]?.hasPrefix("node \(index + 1) exited") == true)
  }

  @Test(.slow, arguments: [false, true])
  func detectsElectionUnlessTurnsWereSlow(areTurnsSlow: Bool) throws {
    let report = try run(steps: 1, slowTurn: areTurnsSlow ? .zero : .seconds(3600)) { cluster in
      let term = cluster.status.term
      while cluster.isAlive, cluster.status.term == term {
        let request = AdminRequest.transferLeadership(
          NodeID(cluster.status.leader.rawValue % 3 + 1)
        )
        _ = cluster.call(NativeDialect.frame(.admin, request.encoded()), as: nil)
      }
    }
    #expect(areTurnsSlow ? report.violations.isEmpty : report.violations[.election] != nil)
  }

  @Test(.slow) func generatedCertificateAuthenticatesItsUser() throws {
    _ = try run(steps: 1) { cluster in
      let transport = FuzzTransport.certified(user: "bob", padding: [])
      let socket = cluster.connect(to: cluster.targets[2], over: transport)
      socket.unsent += "SELECT 2\r\n".utf8
      while cluster.isAlive, socket.isOpen, socket.received.isEmpty { cluster.turn() }
      #expect(String(decoding: socket.received, as: UTF8.self) == "+OK\r\n")
    }
  }
}
#endif
