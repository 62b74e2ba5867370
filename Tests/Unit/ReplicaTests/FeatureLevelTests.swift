import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Two releases in one cluster: the later one knows a command that the earlier one does not.
@Suite struct FeatureLevelTests {
  /// A release in which `compact` is new.
  private static let later = Features(
    level: FeatureLevel(release: 2),
    additions: [.init(kind: 64, level: FeatureLevel(release: 2))]
  )
  /// The release before: it can't even decode that kind.
  private static let earlier = Features(level: .first, additions: later.additions)

  private static func compact(_ number: UInt64) -> [UInt8] {
    let id = OneShotID(high: 2, low: number)
    return Request(.oneShot(id, expiry: ClusterTime(30_000_000_000)), .compact(.zero)).encoded()
  }

  private static func trio(_ features: [Features]) -> Trio {
    var trio = Trio()
    for (index, one) in features.enumerated() {
      trio.start(index, speaking: one)
    }
    return trio
  }

  // Invariants: M4, H10.
  @Test func aCommandIsTakenInOnceEveryMemberKnowsIt() throws {
    var trio = Self.trio([Self.later, Self.later, Self.earlier])
    let leader = try trio.elect()
    for asked in trio.replicas.indices {
      let ticket = trio.request(Self.compact(UInt64(asked)), at: asked, UInt64(asked))
      trio.run(for: .milliseconds(100))
      guard case .failure(let failure) = trio.replies[ticket] else {
        Issue.record("member 3 does not know it: \(String(describing: trio.replies[ticket]))")
        continue
      }
      if leader == 2 {
        #expect(failure.code == .unsupported)
      } else {
        #expect(failure.code == .memberUpgradeRequired && failure.detail == 3)
        #expect(String(decoding: failure.bytes, as: UTF8.self) == "upgrade member 3 first")
      }
    }
    #expect(trio.replicas.allSatisfy { $0.state.level == .first })
    trio.start(2, speaking: Self.later)
    trio.run(for: .milliseconds(500))
    #expect(trio.replicas.allSatisfy { $0.state.level == Self.later.level })
    let ticket = trio.request(Self.compact(9), at: leader, 9)
    trio.run(for: .milliseconds(100))
    #expect(trio.replies[ticket] == .done)
    #expect(Set(trio.replicas.map(\.state.stateHash)).count == 1)
  }

  /// A later program in a log of the first level answers as the earlier one does, whatever got into an entry.
  // Invariants: H10.
  @Test func withinALevelEveryProgramAnswersAlike() {
    var payload: [UInt8] = []
    RequestBatch.append(Self.compact(1).span, to: &payload)
    var hashes: Set<UInt64> = []
    for features in [Self.earlier, Self.later] {
      var state = ReplicatedState()
      state.features = features
      var output = AppliedOutput()
      state.apply(payload, at: LogIndex(1), time: ClusterTime(1), into: &output)
      hashes.insert(state.stateHash)
      let reply = try? Reply(decodingAll: [UInt8](output.replyBytes[output.replyRange(0)]))
      #expect(reply == .failure(Failure(.malformed)))
    }
    #expect(hashes.count == 1)
  }

  // Invariants: H10.
  @Test func anOlderProgramStopsWhereTheLogGoesBeyondIt() throws {
    var trio = Self.trio([Self.later, Self.later, Self.later])
    let leader = try trio.elect()
    trio.run(for: .milliseconds(500))
    let old = (leader + 1) % 3
    let problem = trio.replicas[old].setSupportedFeatures(Self.earlier)
    let sentence = try #require(problem)
    #expect(sentence.contains("level 2") && sentence.contains("up to 1"))
    // One that starts from nothing finds the level in the log, and applies nothing behind it.
    _ = trio.request(Trio.put("k", "v", number: 1), at: leader, 1)
    trio.settle()
    trio.startAnew(old)
    trio.start(old, speaking: Self.earlier)
    trio.run(for: .seconds(1))
    #expect(trio.outdated[old]?.contains("level 2") == true)
    #expect(trio.replicas[old].state.revision == .zero, "nothing behind the entry was applied")
  }

  // Invariants: H10.
  @Test func aNewMemberWithAnOldProgramIsRefused() throws {
    var trio = Trio(3, joining: 1)
    for index in 0..<3 { trio.start(index, speaking: Self.later) }
    trio.start(3, speaking: Self.earlier)
    let leader = try trio.elect()
    trio.run(for: .milliseconds(500))
    for goal in [MemberGoal.voter, .learner] {
      let wish = MemberUpdate(
        NodeID(4),
        goal,
        incarnation: Trio.joined.rawValue,
        address: Array("here".utf8)
      )
      let ticket = ClientTicket(connection: 1, correlationID: UInt64(goal.rawValue))
      trio.replicas[leader].admin(
        AdminRequest.change(MembershipChange([wish])).encoded().span,
        from: ticket,
        now: trio.now,
        into: &trio.effects[leader]
      )
      trio.run(for: .seconds(2))
      let text = Array("it speaks levels up to 1, and the log is at 2".utf8)
      // A learner is a member at once, so its operator was answered before it could say anything.
      if goal == .voter {
        #expect(
          trio.replies[ticket] == .failure(Failure(.memberUpgradeRequired, detail: 4, bytes: text))
        )
      }
      #expect(trio.replicas[leader].consensus.membership.members.count == 3)
      #expect(trio.warnings[leader].contains { $0.contains("member 4 is not taken in") })
      trio.warnings[leader] = []
    }
  }

  // Invariants: H10.
  @Test func aHeldLevelStaysUntilItIsLetGo() throws {
    var trio = Self.trio([Self.later, Self.later, Self.earlier])
    let leader = try trio.elect()
    try #require(leader != 2)
    let isHeld = trio.replicas[leader].holdLevel(true, now: trio.now)
    #expect(isHeld)
    trio.run(for: .milliseconds(200))
    trio.start(2, speaking: Self.later)
    trio.run(for: .seconds(1))
    #expect(trio.replicas.allSatisfy { $0.state.level == .first && $0.state.isLevelHeld })
    let ticket = trio.request(Self.compact(1), at: leader, 1)
    trio.settle()
    guard case .failure(let failure) = trio.replies[ticket] else {
      Issue.record("\(String(describing: trio.replies[ticket]))")
      return
    }
    #expect(String(decoding: failure.bytes, as: UTF8.self) == "the log's level is held")
    let isReleased = trio.replicas[leader].holdLevel(false, now: trio.now)
    #expect(isReleased)
    trio.run(for: .seconds(1))
    #expect(trio.replicas.allSatisfy { $0.state.level == Self.later.level })
  }
}

extension Trio {
  /// Gives a member a program that can go on with its state.
  fileprivate mutating func start(_ index: Int, speaking features: Features) {
    let problem = replicas[index].setSupportedFeatures(features)
    #expect(problem == nil)
  }
}
