import RoostBase
@testable import RoostRaft
import TestSupport
import Testing

/// Runs the scripts in `Scenarios/Node`, which are updated like those of ``ScenarioTests``.
@Suite struct NodeScenarioTests {
  @Test(arguments: Scenario.files(in: "Scenarios/Node"))
  func nodeScenarioMatchesRecordedOutput(_ path: String) throws {
    var node = ScriptedNode(Directive("node"))
    let (expected, actual) = try Scenario(path: path).run { node.perform($0) }
    #expect(actual == expected, "\(path): \(Scenario.firstDifference(expected, actual))")
  }
}

/// Node 1 of a cluster in which a script plays the other nodes, the disk, and the clock.
///
/// Unlike a ``RaftCluster``, a script can send any message, and complete I/O at any moment. The
/// output repeats each directive, followed by its effects and by the status lines that changed.
/// Times are in milliseconds, the election timeout is 300, and positions are written `index/term`.
///
///     node [voters=3] [log=1,1,2] ...  Start the node. See `init` for the other options.
///     elect | lead                     Win an election | also commit the no-op on all nodes.
///     wait 50 | tick [50] | timeout    Advance the clock | advance it and tick | expire the timer.
///     batch | sync [one]               Merge writes until the next sync | complete writes.
///     from 2 [term=1] ack 3 ...        Deliver a message. See `body(of:)` for the kinds.
///     show time ...                    Print the results of queries. See `query(_:_:)`.
///     quietly ...                      Run a directive without printing its effects.
///
/// The other directives each call one method of ``Consensus``.
struct ScriptedNode {
  static let start = Instant(nanoseconds: 1_000_000_000)

  var core: Consensus
  var now = start
  /// The heartbeat rounds that the node has started, which scripts number from 1.
  private(set) var rounds: [UInt64] = []
  private(set) var preVoteRound: UInt64 = 0
  private(set) var bootID: UInt64 = 0
  private var effects = Effects()
  private var isBatching = false
  private var writes: [WriteTicket] = []
  private var entryReads: [EntryRead] = []
  private var snapshotReads: [SnapshotRead] = []

  init(_ line: Directive) {
    let voterCount = line["voters"] ?? 3
    let priorities = line.list("priorities")
    let members = (0..<voterCount + (line["learners"] ?? 0)).map { index in
      Member(
        NodeID(index + 1),
        targetRole: index < voterCount ? .voter : .learner,
        priority: index < priorities.count ? UInt8(priorities[Int(index)]) : 1
      )
    }
    let membership = Membership(bootstrap: members)
    let snapshot = line.position("snapshot").map { Self.snapshot($0, membership, line) }
    let entries = Self.entries(line, "log", after: line["after"] ?? 0)
    let state = InitialState(
      incarnation: Incarnation(line["incarnation"] ?? 0),
      hardState: HardState(
        term: Term(line["term"] ?? line.list("log").last ?? 0),
        vote: NodeID(line["vote"] ?? 0)
      ),
      metadata: snapshot?.metadata ?? SnapshotMetadata(bootstrap: membership),
      entries: entries,
      snapshot: snapshot,
      lastPositionBeforeCorruption: line.position("lost") ?? .start
    )
    core = Consensus(
      id: NodeID(1),
      settings: Self.settings(line),
      initialState: state,
      random: SplitMix64(seed: 1),
      now: now
    )
  }

  private static func settings(_ line: Directive) -> RaftConfiguration {
    var settings = RaftConfiguration()
    settings.electionTimeout = .milliseconds(300) ... .milliseconds(300)
    settings.priorityDelay = .milliseconds(100)
    settings.snapshotChunkByteLimit = 8
    let limits: [String: WritableKeyPath<RaftConfiguration, Int>] = [
      "message-bytes": \.messageByteLimit, "in-flight": \.inFlightMessageLimit,
      "in-flight-bytes": \.inFlightByteLimit, "uncommitted-bytes": \.uncommittedByteLimit,
      "window-bytes": \.snapshotWindowByteLimit, "unwritten-bytes": \.unwrittenByteLimit,
      "read-rounds": \.readRoundLimit, "reads": \.maxPendingReads,
    ]
    for (name, limit) in limits {
      if let value = line[name] { settings[keyPath: limit] = Int(value) }
    }
    return settings
  }

  mutating func perform(_ text: String) -> [String] {
    let line = Directive(text)
    switch line.command {
    case "node": self = ScriptedNode(line)
    case "quietly": _ = perform(String(text.dropFirst("quietly ".count)))
    case "elect", "lead": becomeLeader(commits: line.command == "lead")
    case "show": return line.words.dropFirst().map { "\($0): \(query($0, line))" }
    default:
      let oldStatus = status
      var output: [String] = []
      do { try run(line) } catch { output = ["rejected: \(error)"] }
      let effects = takeEffects()
      output += describe(effects) + status.filter { !oldStatus.contains($0) }
      return ["> " + text] + output.map { "  " + $0 }
    }
    return []
  }

  private mutating func becomeLeader(commits: Bool) {
    let peers = core.membership.members.map(\.id).dropFirst()
    var script = ["timeout"] + peers.map { "from \($0) pre-voted" } + ["sync"]
    script += peers.map { "from \($0) voted" } + ["sync"]
    if commits { script += peers.map { "from \($0) ack" } + ["tick 1"] }
    for line in script { _ = perform(line) }
    precondition(core.isLeader, "node 1 lost the election")
  }

  /// Returns the effects of the last input, and records the I/O and the rounds that they start.
  private mutating func takeEffects() -> Effects {
    let taken = effects
    entryReads += taken.entryReads
    snapshotReads += taken.snapshotReads
    for envelope in taken.messages {
      switch envelope.message.body {
      case .heartbeat(let heartbeat) where heartbeat.round > rounds.last ?? 0:
        if core.isLeader { rounds.append(heartbeat.round) }
      case .preVoteRequest(let request): preVoteRound = request.round
      case .readRequest(let ticket): bootID = ticket.bootID
      default: break
      }
    }
    if isBatching { effects.removeAllExceptWrite() } else { submitWrite() }
    return taken
  }

  private mutating func submitWrite() {
    if !effects.write.isEmpty { writes.append(effects.write.ticket) }
    effects.write.commitIndex = core.commitIndex
    effects.removeAll()
    precondition(effects == Effects(), "effects remain after they were removed")
  }

  // MARK: Inputs

  private mutating func run(_ line: Directive) throws {
    let number = line.numbers.first ?? 0
    let node = NodeID(line.numbers.first ?? 0)
    switch line.command {
    case "wait", "tick":
      now = now.advanced(by: .milliseconds(number))
      if line.command == "tick" { core.tick(now: now, into: &effects) }
    case "timeout": core.expireTimer(now: now, into: &effects)
    case "late": core.didRunLate(by: .milliseconds(number), now: now)
    case "suspect": core.suspectFailure(of: node, now: now)
    case "connect": core.didConnect(to: node, into: &effects)
    case "from": core.step(message(line), from: node, now: now, into: &effects)
    case "part":
      let bytes = message(line).encoded()
      core.didReceivePart(
        of: bytes.span.extracting(first: 17),
        from: node,
        now: now,
        into: &effects
      )
    case "slow-transfer": core.didObserveSlowTransfer(now: now, into: &effects)
    case "round-trip": core.didMeasure(roundTrip: .milliseconds(number))
    case "propose":
      let payload = [UInt8](repeating: UInt8(ascii: "x"), count: Int(line["bytes"] ?? 1))
      _ = try core.propose(payload, now: now, into: &effects)
    case "read": core.read(ReadID(number), now: now, into: &effects)
    case "transfer":
      try core.transferLeadership(to: number == 0 ? nil : node, now: now, into: &effects)
    case "resign": core.stepDown(now: now, into: &effects)
    case "diverge": core.didDiverge(minRepairIndex: LogIndex(number), now: now, into: &effects)
    case "report": core.updateReport(Self.report(line), into: &effects)
    case "bootstrap" where line.position("snapshot") != nil:
      core.bootstrap(from: snapshot(line), now: now, into: &effects)
    case "bootstrap": core.bootstrap(Membership(bootstrap: members(line)), now: now, into: &effects)
    case "change":
      let members = members(line)
      let version = core.membership.version
      try core.changeMembership(to: members, ifVersion: version, now: now, into: &effects)
    case "replace":
      let incarnation = Incarnation(line["incarnation"] ?? 1)
      let contact = line.list("contact").map { UInt8($0) }
      try core.replace(node, with: incarnation, contact: contact, now: now, into: &effects)
    case "require-level": core.minFeatureLevel = UInt32(number)
    case "pause-clock": core.isClockPaused = number == 1
    case "loading": core.isLoadingState = number == 1
    case "attach": core.attachment = number
    case "notice": core.sendNotice([1], to: node, into: &effects)
    default: runStorageDirective(line)
    }
  }

  private mutating func runStorageDirective(_ line: Directive) {
    let number = line.numbers.first ?? 0
    switch line.command {
    case "batch": isBatching = true
    case "sync":
      isBatching = false
      submitWrite()
      let count = line.has("one") ? 1 : writes.count
      core.didPersist(through: writes.prefix(count).last ?? .zero, now: now, into: &effects)
      writes.removeFirst(count)
    case "save": core.didSaveSnapshot(snapshot(line))
    case "compact": core.compact(through: LogIndex(number))
    case "trim":
      core.trimLog(keeping: Int(number), through: LogIndex(line["applied"] ?? .max), now: now)
    case "did-read-entries":
      let read = entryReads.removeFirst()
      let previous = NodeHarness.position(read.first.rawValue - 1, line["previous-term"] ?? 1)
      let entries = Self.entries(line, "terms", after: previous.index.rawValue)
      let result = line.has("failed") ? nil : EntryReadResult(after: previous, entries)
      core.didReadEntries(read, result: result, now: now, into: &effects)
    case "did-read-chunk":
      let read = snapshotReads.removeFirst()
      let bytes = [UInt8](repeating: 0, count: line["bytes"].map { Int($0) } ?? read.byteCount)
      core.didReadSnapshot(read, bytes: line.has("failed") ? nil : bytes, now: now, into: &effects)
    case "did-write":
      core.didWriteChunk(of: snapshot(line), byteCount: Int(line["bytes"] ?? 8), into: &effects)
    case "did-verify":
      let isValid = !line.has("invalid")
      core.didReceiveSnapshot(snapshot(line), isValid: isValid, now: now, into: &effects)
    default: preconditionFailure("unknown directive '\(line.command)'")
    }
  }
}

extension Directive {
  func position(_ name: String) -> LogPosition? {
    let numbers = list(name)
    return numbers.count == 2 ? NodeHarness.position(numbers[0], numbers[1]) : nil
  }
}
