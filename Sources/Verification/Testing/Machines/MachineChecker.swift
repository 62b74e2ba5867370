import RoostBase
import RoostStore
import RoostValues
import RoostWire

/// Checks an application's state machine by applying the committed commands to several instances.
///
/// Twins start from `init()` and must stay equal to the original, which shows determinism. Each
/// `Set` and `Dictionary` has its own hash seed, so twins also disagree about iteration order.
/// Another instance is rebuilt from a snapshot of the original at each checkpoint, and must behave
/// like the original until the next one.
struct MachineChecker {
  typealias Violation = TestCluster.StateMachineViolation

  private struct AppliedCommand {
    let bytes: [UInt8]
    let context: MachineContext

    var description: String {
      "the command \(StateDifference.excerpt(of: StateDifference.text(of: bytes)))"
    }
  }

  /// The number of twins while checks are cheap, enough to catch a single coin flip.
  private static let initialTwinCount = 20
  /// The number of commands after which checks become less frequent and use fewer twins.
  private static let warmUpCommandCount = 8
  /// The snapshot size in bytes above which checks become less frequent right away.
  private static let largeSnapshotByteCount = 8192
  /// The most queries to repeat at each checkpoint.
  private static let maxQueryCount = 16

  private(set) var type: MachineType
  private(set) var original: any InspectableMachine
  private var twins: [any InspectableMachine]
  private var restored: (any InspectableMachine)?
  private var log: [AppliedCommand] = []
  /// The first reply to each command, and the type that produced it.
  private var replies: [CommandPosition: (reply: MachineReply, type: MachineType)] = [:]
  private var queries: [[UInt8]] = []
  /// The context in which to repeat queries, which is that of the latest command.
  private var queryContext = QueryContext()
  /// Whether queries have had repeatable results, which Roost doesn't require.
  private var comparesQueries = true
  /// The number of commands at which the next checkpoint is due.
  private var nextCheckpoint = 1

  init(_ type: MachineType) {
    self.type = type
    original = type.makeInstance()
    twins = (0..<Self.initialTwinCount).map { _ in type.makeInstance() }
  }

  var hasCommands: Bool { !log.isEmpty }

  // MARK: Commands

  /// Applies the next committed command to all instances and returns its reply.
  mutating func apply(_ bytes: [UInt8], at context: MachineContext) throws -> MachineReply {
    log.append(AppliedCommand(bytes: bytes, context: context))
    queryContext = QueryContext(time: ApplyContext(context).time, version: Int(context.version))
    let reply = original.apply(bytes, at: context)
    try check(reply, to: bytes, at: context, from: type)
    for index in twins.indices {
      try check(twins[index].apply(bytes, at: context), to: bytes, at: context, from: type)
    }
    if let actual = restored?.apply(bytes, at: context), actual != reply {
      let subject = "the response"
      throw incompleteSnapshot(StateDifference(subject, expected: reply.text, actual: actual.text))
    }
    if log.count >= nextCheckpoint { try checkpoint() }
    return reply
  }

  /// Checks that a reply equals all other replies to the same command.
  mutating func check(
    _ reply: MachineReply,
    to bytes: [UInt8],
    at context: MachineContext,
    from sender: MachineType
  ) throws {
    guard let first = replies[context.position] else {
      replies[context.position] = (reply, sender)
      return
    }
    guard reply != first.reply else { return }
    let subject = "the response to \(AppliedCommand(bytes: bytes, context: context).description)"
    let difference = StateDifference(subject, expected: first.reply.text, actual: reply.text)
    guard sender.id != first.type.id else {
      throw nondeterminism(difference)
    }
    throw incompatibility(
      """
      in version \(sender.version), \(difference) as in version \(first.type.version). Keep the \
      old behavior until `ApplyContext.version` has increased
      """
    )
  }

  /// Applies all commands so far to a new instance, checking its replies.
  private mutating func replayLog() throws -> any InspectableMachine {
    var machine = type.makeInstance()
    for command in log {
      let reply = machine.apply(command.bytes, at: command.context)
      try check(reply, to: command.bytes, at: command.context, from: type)
    }
    return machine
  }

  // MARK: Queries

  /// Checks a query that a client made, and remembers it for later checkpoints.
  mutating func observe(query: [UInt8]) throws {
    if !queries.contains(query) { queries = queries.suffix(Self.maxQueryCount - 1) + [query] }
    try compare(query: query)
  }

  private mutating func compare(query: [UInt8]) throws {
    guard comparesQueries, let restored else { return }
    let expected = original.answer(query, at: queryContext)
    let actual = restored.answer(query, at: queryContext)
    guard expected != actual else { return }
    // A query may list a dictionary in hash order, which isn't the snapshot's fault.
    let parts = try snapshot(of: original)
    for _ in 0..<Self.initialTwinCount {
      guard try replayLog().answer(query, at: queryContext) == expected,
        try restore(parts).answer(query, at: queryContext) == actual
      else {
        comparesQueries = false
        return
      }
    }
    let text = StateDifference.excerpt(of: StateDifference.text(of: query))
    let subject = "the result of the query \(text)"
    throw incompleteSnapshot(StateDifference(subject, expected: expected.text, actual: actual.text))
  }

  // MARK: Checkpoints

  /// Compares the states of all instances, and then restores a new snapshot.
  private mutating func checkpoint() throws {
    let parts = try snapshot(of: original)
    let sortedParts = parts.sorted { $0.lexicographicallyPrecedes($1) }
    let byteCount = parts.reduce(0) { $0 + $1.count }
    let isLarge = byteCount > Self.largeSnapshotByteCount
    if isLarge { twins = Array(twins.prefix(1)) }
    for twin in twins {
      if let difference = try difference(of: twin, sortedParts) {
        throw nondeterminism(difference, position: position)
      }
    }
    let fresh = try restore(parts)
    for machine in [restored, fresh].compactMap(\.self) {
      guard let difference = try difference(of: machine, sortedParts) else { continue }
      throw incompleteSnapshot(difference, isEmpty: parts.isEmpty)
    }
    restored = fresh
    for query in queries { try compare(query: query) }
    // Geometric spacing keeps the total cost proportional to the size of the final state.
    let isWarmingUp = log.count < Self.warmUpCommandCount && !isLarge
    nextCheckpoint = log.count + (isWarmingUp ? 1 : max(1, isLarge ? log.count : log.count / 4))
    if !isWarmingUp { twins = Array(twins.prefix(2)) }
  }

  /// Runs the final checks, which replay all commands now that the system clock has moved on.
  mutating func finish() throws {
    twins.insert(try replayLog(), at: 0)
    try checkpoint()
  }

  /// Returns how `machine` differs from the original, whose sorted snapshot is `parts`.
  private func difference(
    of machine: any InspectableMachine,
    _ parts: [[UInt8]]
  ) throws -> StateDifference? {
    if let difference = StateDifference.between(
      original.inspectedState,
      and: machine.inspectedState
    ) {
      return difference
    }
    let otherParts = try snapshot(of: machine).sorted { $0.lexicographicallyPrecedes($1) }
    return .between(parts: parts, and: otherParts)
  }

  private func snapshot(of machine: any InspectableMachine) throws -> [[UInt8]] {
    var iterator = machine.makeParts()
    var parts = [[UInt8]]()
    do { while let part = try iterator.next() { parts.append(part) } } catch {
      throw violation(.invalidSnapshot, "cannot encode its snapshot: \(error)")
    }
    return parts
  }

  /// Restores a snapshot that this version wrote.
  private func restore(_ parts: [[UInt8]]) throws -> any InspectableMachine {
    do { return try restore(parts, writtenBy: type.version) } catch {
      throw violation(.invalidSnapshot, "cannot restore its own snapshot: \(error)")
    }
  }

  private func restore(_ parts: [[UInt8]], writtenBy version: Int) throws -> any InspectableMachine
  {
    var machine = type.makeInstance()
    try WriterVersion.with(version) { for part in parts { try machine.restore(part) } }
    return machine
  }

  // MARK: Upgrades

  /// Switches to the next version, checking that it can continue from the log and from a snapshot.
  mutating func upgrade(to next: MachineType) throws {
    try checkpoint()
    let oldType = type
    let oldName = original.name
    let parts = try snapshot(of: original)
    type = next
    let newName = next.makeInstance().name
    guard oldName == newName || oldName.isEmpty || newName.isEmpty else {
      throw incompatibility("its name differs from that of \(oldType.typeName)")
    }
    original = try replayLog()
    twins = [try replayLog(), try replayLog()]
    let migrated: any InspectableMachine
    do { migrated = try restore(parts, writtenBy: oldType.version) } catch {
      throw incompatibility("\(error)")
    }
    // Members that replay the log must end up in the same state as those that load a snapshot.
    restored = nil
    try checkpoint()
    let newParts = try snapshot(of: original).sorted { $0.lexicographicallyPrecedes($1) }
    if let difference = try difference(of: migrated, newParts) {
      throw incompatibility(
        """
        after loading a snapshot of version \(oldType.version), \(difference) as after replaying \
        the same commands. Keep the old behavior until `ApplyContext.version` has increased
        """
      )
    }
    restored = migrated
  }

  // MARK: Violations

  private func violation(_ kind: Violation.Kind, _ message: String) -> Violation {
    Violation(kind: kind, description: "\(type.typeName) \(message)")
  }

  private var position: String { log.last.map { " after \($0.description)" } ?? "" }

  private func nondeterminism(_ difference: StateDifference, position: String = "") -> Violation {
    violation(
      .nondeterministic,
      """
      is not deterministic: in a second instance\(position), \(difference). Don't use random \
      numbers, clocks, shared state, or the iteration order of a Set or Dictionary
      """
    )
  }

  private func incompleteSnapshot(_ difference: StateDifference, isEmpty: Bool = false) -> Violation
  {
    violation(
      .invalidSnapshot,
      """
      has an \(isEmpty ? "empty" : "incomplete") snapshot: in a restored instance\(position), \
      \(difference). `parts` and `restore(_:)` must preserve the complete state. To exempt a \
      cache, make \(type.typeName) Equatable and ignore the cache in `==`
      """
    )
  }

  private func incompatibility(_ reason: String) -> Violation {
    violation(.incompatibleUpgrade, "is not compatible with the previous version: \(reason)")
  }
}

extension MachineReply {
  /// The reply as it appears in messages.
  fileprivate var text: String {
    switch self {
    case .response(let bytes): StateDifference.text(of: bytes)
    case .error(let bytes), .errorMessage(let bytes): "the error \(StateDifference.text(of: bytes))"
    case .decodingFailed: "a failure to decode the request"
    case .encodingFailed: "a failure to encode the result"
    }
  }
}
