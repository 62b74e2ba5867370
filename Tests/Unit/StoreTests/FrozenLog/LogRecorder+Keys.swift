import RoostBase
import RoostStore
import RoostValues
import RoostWire

/// The script for keys, their history, and the application's state machine.
///
/// The scripts take every ID, revision, and token from the state or its replies.
extension LogRecorder {
  func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }
  func filler(_ byteCount: Int) -> [UInt8] { [UInt8](repeating: 120, count: byteCount) }
  func keys(_ prefix: String) -> KeyRange { KeyRange(prefix: bytes(prefix)) }

  /// Returns a name that is distinct for each number.
  func name(_ prefix: String, _ number: UInt16) -> [UInt8] {
    bytes(prefix) + [UInt8(number & 255), UInt8(number >> 8)]
  }

  func write(_ key: String, _ value: [UInt8] = [49], _ options: WriteOptions = .init()) -> Operation
  {
    .put(Put(key: bytes(key), value: value, options: options))
  }

  func read(_ key: String, at revision: Revision = .zero) -> Operation {
    .get(Get(key: bytes(key), revision: revision))
  }

  func transaction(
    _ operations: [Operation],
    if compares: [Compare] = [],
    mode: TransactionOperation.Mode = .paged
  ) -> Operation {
    var transaction = TransactionOperation(compares: compares, then: operations)
    transaction.mode = mode
    return .transaction(transaction)
  }

  func writeKeys(_ prefix: String, count: Int, _ options: WriteOptions = .init()) {
    run(count: count) {
      .operation(.put(Put(key: name(prefix, $0), value: [49], options: options)))
    }
  }

  func recordWrites() {
    beginSection("writes")
    run(write("a"))
    run(write("a", [50], WriteOptions(wantsPrevious: true)))
    let conditions: [Condition] = [.present, .version(2), .modified(state.revision), .value([50])]
    for condition in conditions {
      let options = WriteOptions(condition: condition)
      run(write("missing", [], options), failsWith: .conditionFailed)
    }
    run(write("a", [50], WriteOptions(condition: .modified(state.revision))))
    run(write("a", [], WriteOptions(condition: .absent)), failsWith: .conditionFailed)
    let holding: [Condition] = [.version(3), .present, .value([50])]
    run(transaction(holding.map { write("a", [50], WriteOptions(condition: $0)) }))
    run(.delete(Delete(key: bytes("a"), options: WriteOptions(wantsPrevious: true))))
    run(.delete(Delete(key: bytes("a"))))
    let changes: [Update.Change] = [.add(5), .min(-3), .max(7), .append([48]), .add(-1)]
    for change in changes { run(.update(Update(key: bytes("n"), change))) }
    run(.update(Update(key: bytes("n"), .add(.max))), failsWith: .numberOverflow)
    run(write("text", bytes("one")))
    run(.update(Update(key: bytes("text"), .add(1))), failsWith: .notANumber)
    let reservations: [(Int64, ErrorCode?)] = [
      (9000, nil), (9000, .conditionFailed), (.max, .numberOverflow),
    ]
    for (cost, code) in reservations {
      run(.update(Update(key: bytes("rate"), .reserve(cost: cost, limit: 9000))), failsWith: code)
    }
    run(.enqueue(Enqueue(prefix: bytes("q/"), suffix: [115], value: [49], delay: 5)))
    run(.enqueue(Enqueue(prefix: bytes("q/"), value: [], delay: .max)), failsWith: .invalidTTL)
    run(read("n"))
    run(
      transaction([write("b"), .update(Update(key: bytes("text"), .max(1)))]),
      failsWith: .notANumber
    )
    recordComparisons()
  }

  private func recordComparisons() {
    run(write("c"))
    let key = bytes("c")
    let revision = state.revision.rawValue
    let attributes: [Compare.Attribute] = [
      .created(revision), .modified(revision - 1), .version(2), .lease(0), .value([49]),
    ]
    var subjects: [Compare.Subject] = [
      .created(key: key, revision), .modified(key: key, revision - 1), .version(key: key, 2),
      .lease(key: key, 0), .value(key: key, [48]), .exists(key: key, true), .count(.all, 2),
      .changed(key: bytes("a"), revision), .lockHeld(Fence(lock: key, token: 0)),
      .allKeys(keys("missing"), .value([])),
    ]
    subjects += attributes.map { .allKeys(keys("c"), $0) }
    let relations = (0...UInt8.max).compactMap { Compare.Relation(rawValue: $0) }
    for subject in subjects {
      run(transaction(relations.map { transaction([], if: [Compare(subject, $0)]) }))
    }
    // Only in etcd's mode does the nested comparison miss the write.
    for mode in (0...UInt8.max).compactMap({ TransactionOperation.Mode(rawValue: $0) }) {
      let nested = TransactionOperation(
        compares: [Compare(.exists(key: bytes("\(mode)"), true))],
        then: [read("c")],
        otherwise: [.range(RangeQuery(keys("c")))]
      )
      run(transaction([write("\(mode)"), .transaction(nested)], mode: mode))
    }
  }

  func recordRanges() {
    beginSection("ranges")
    writeKeys("k", count: 600)
    let revision = state.revision
    run(.deleteRange(DeleteRange(keys("k"), wantsPrevious: true, limit: 3)))
    let filter = RangeQuery.Filter(modified: revision...revision, created: .zero...revision)
    let variants: [(inout RangeQuery) -> Void] = [
      { _ in },
      {
        $0.limit = 2
        $0.isReverse = true
      }, { $0.byteLimit = 100 },
      {
        $0.keysOnly = true
        $0.includesValueSizes = true
        $0.limit = 2
      }, { $0.countOnly = true },
      { $0.filter = filter },
      {
        $0.revision = revision
        $0.limit = 4
      },
      {
        $0.revision = revision
        $0.changeCount = 2
        $0.limit = 4
      },
    ]
    for variant in variants {
      var query = RangeQuery(keys("k"))
      variant(&query)
      run(.range(query))
    }
    // The range is deferred, so the reply carries the version that the second write supersedes.
    let deferring = [write("k"), .range(RangeQuery(keys("k"))), write("k", [50])]
    run(transaction(deferring, if: [Compare(.allKeys(keys("k"), .version(1)))], mode: .complete))
    run(.deleteRange(DeleteRange(keys("k"))))
    run(.compact(state.revision))
    wait(milliseconds: 59_000)
    for _ in 0..<5 { wait(milliseconds: 1000) }
  }

  func recordSizeLimits() {
    beginSection("sizes")
    let maxValue = filler(CommandLimits.valueByteCount)
    run(write("a", maxValue))
    run(write("b", maxValue + [120]), failsWith: .tooLarge)
    run(write("b", filler(Request.byteLimit)), failsWith: .tooLarge)
    run(.update(Update(key: bytes("a"), .append([120]))), failsWith: .tooLarge)
    let renewal = Operation.update(Update(key: bytes("a"), .append([])))
    run(transaction([renewal, renewal]), failsWith: .tooManyOperations)
    let subjects: [Compare.Subject] = [.value(key: bytes("a"), []), .allKeys(.all, .value([]))]
    for subject in subjects {
      let compares = [Compare](repeating: Compare(subject, .greater), count: 6)
      run(transaction([], if: compares), failsWith: .tooManyOperations)
    }
    run(transaction([read("a"), read("a")]), failsWith: .replyTooLarge)
    run(write("b", filler(700_000)))
    run(.range(RangeQuery(.all)))
    let deletion = Operation.deleteRange(DeleteRange(.all, wantsPrevious: true))
    run(deletion, failsWith: .replyTooLarge)
    run(transaction([read("b"), deletion], mode: .etcd))
    let reads = [Operation](repeating: read("a"), count: CommandLimits.maxTransactionSize + 1)
    run(transaction(reads), failsWith: .tooManyOperations)
    let nested = (0...CommandLimits.nestingDepth).reduce(read("a")) { inner, _ in
      transaction([inner])
    }
    run(nested, failsWith: .malformed)
    run(write(""), failsWith: .malformed)
    sendMalformed(payload: [1, 0, 0, 0, 1])
    sendMalformed(payload: [9, 0, 0, 0, 1])
  }

  func recordCompaction() {
    beginSection("compaction")
    let future = Revision(state.revision.rawValue + 1000)
    for command in [
      .compact(future), .compactOnce(future), Command.operation(read("a", at: future)),
    ] {
      run(command, failsWith: .futureRevision)
    }
    recordLossOfHistory { run(.compact(state.revision)) }
    recordLossOfHistory { run(.compactOnce(state.revision)) }
    run(.compactOnce(state.revision), failsWith: .compacted)
    recordLossOfHistory { run(.configure(.historySize, 1000)) }
    run(.configure(.historySize, 0))
    recordLossOfHistory { run(.configure(.historyRetention, 1500)) }
    run(.configure(.historyRetention, 0))
    // By default, recent revisions outlive the retention time.
    let revision = state.revision
    writeKeys("k", count: 20)
    wait(milliseconds: 400_000)
    run(read("a", at: revision))
  }

  private func recordLossOfHistory(by cause: () -> Void) {
    run(write("a"))
    let revision = state.revision
    run(count: 20) { _ in .operation(write("a")) }
    run(read("a", at: revision))
    cause()
    for _ in 0..<2 { wait(milliseconds: 1000) }
    run(read("a", at: revision), failsWith: .compacted)
  }

  func recordMachine() throws {
    beginSection("machine")
    let command = MachineCommand(try "a".encoded())
    run(.machine(command), failsWith: .unsupported)
    changeLevel(LevelChange(FeatureLevel(release: 1, machine: 1), isHeld: true))
    run(.machine(command))
    let newer = MachineCommand(version: 2, command.bytes)
    run(.machine(newer), failsWith: .unsupported)
    changeLevel(LevelChange(FeatureLevel(release: 1, machine: 2)))
    run(.machine(newer))
    for text in FrozenMachine.failingCommands { run(.machine(MachineCommand(try text.encoded()))) }
    run(.machine(MachineCommand([255])))
    var rejected = command
    rejected.isRejected = true
    rejected.writer = MachineIdentity(version: 2, name: [109])
    run(.machine(rejected))
    // The order is rejected twice, then commits, and then conflicts with itself.
    let order = TransactionOperation(
      compares: [Compare(.exists(key: bytes("order"), false), .equal)],
      then: [
        .put(Put(key: bytes("order"), value: [49])),
        .enqueue(Enqueue(prefix: bytes("q/"), value: [])),
      ]
    )
    for command in [rejected, MachineCommand(bytes("plain")), command, command] {
      run(.machineTransaction(command, order))
    }
    let holder = try openSession()
    let fence = try acquire("lock", by: holder)
    run(.machine(MachineCommand(fence: fence, command.bytes)))
    run(.closeSession, by: holder)
    run(.machine(MachineCommand(fence: fence, command.bytes)), failsWith: .fenced)
  }
}
