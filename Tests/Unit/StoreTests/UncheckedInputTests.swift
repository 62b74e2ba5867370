import RoostBase
import RoostStore
import RoostWire
import Testing

/// Tests that requests built from unchecked input are rejected instead of trapping.
@Suite struct UncheckedInputTests {
  private static let long = [UInt8](repeating: 97, count: 70_000)

  @Test func invalidCommandsAreRejected() throws {
    let long = Self.long
    let get = Operation.get(Get(key: [1]))
    let operations: [Operation] = [
      .put(Put(key: long, value: [])), .put(Put(key: [], value: [])), .get(Get(key: long)),
      .delete(Delete(key: [1], options: WriteOptions(lifetime: .keepExisting))),
      .deleteRange(DeleteRange(KeyRange(from: [], to: long))),
      .update(Update(key: [1], .add(1), options: WriteOptions(fence: Fence(lock: long, token: 1)))),
    ]
    let commands: [Command] = [
      .openSession(OpenSession(ttl: 1000, label: long)), .forceRelease(long), .unbindPrefix(long),
      .acquire(Acquire([Acquire.Target(long)])), .release(Release(token: 1, name: long)),
      .acquire(Acquire([Acquire.Target([1], .permits(2, of: 1))])),
      .machine(MachineCommand(version: 0, [])), .user(.set([1], [.read(long)])),
      .user(.set([1], Array(repeating: .admin, count: 65_536))), .user(.remove(long)),
    ]
    var driver = Driver()
    for (index, command) in (operations.map(Command.operation) + commands).enumerated() {
      let code = try driver.applyOneShot(command, as: .none).code
      #expect(code == .tooLarge || code == .malformed, "command \(index)")
    }
    let transaction = TransactionOperation(then: Array(repeating: get, count: 65_536))
    let code = try driver.applyOneShot(.operation(.transaction(transaction)), as: .none).code
    #expect(code == .tooManyOperations)
    #expect(driver.state.revision == .initial)
  }

  @Test func invalidQueriesWatchesAndAdminRequestsAreRejected() throws {
    let long = Self.long
    let queries: [Query] = [
      .get(Get(key: long)), .range(RangeQuery(KeyRange(prefix: long))), .lock(long, limit: 1),
      .locks(from: long, limit: 1), .leaseKeys(1, from: long, limit: 1),
      .users(after: long, limit: 1), .permission([1], .write(long)),
    ]
    for query in queries {
      let code = try Driver().read(query).code
      #expect(code == .malformed)
    }
    let watch = WatchRequest(watch: 1, range: KeyRange(prefix: long)).encoded()
    #expect(throws: WireError.self) { try WatchRequest(decodingAll: watch) }
    let voter = MemberUpdate(NodeID(1), .voter)
    for updates in [
      [], [voter, voter], [MemberUpdate(.zero, .voter)],
      [MemberUpdate(NodeID(1), .voter, address: long)],
    ] {
      let bytes = AdminRequest.change(MembershipChange(updates)).encoded()
      #expect(throws: WireError.self) { try AdminRequest(decodingAll: bytes) }
    }
  }

  @Test(arguments: [0, 99, 100, StateLimits.maxTTL, StateLimits.maxTTL + 1, .max] as [UInt64])
  func validatesTTLOfSessionsAndLeases(ttl: UInt64) throws {
    var driver = Driver()
    let isValid = ttl == 100 || ttl == StateLimits.maxTTL
    for command in [
      .openSession(OpenSession(ttl: ttl)), .grantLease(ttl: ttl), .grantNamedLease(id: 1, ttl: ttl),
    ] as [Command] {
      #expect(try driver.applyOneShot(command, as: .none).code == (isValid ? nil : .invalidTTL))
    }
  }

  @Test(arguments: [0, 99, 100, CommandLimits.maxKeyTTL, CommandLimits.maxKeyTTL + 1] as [UInt64])
  func validatesTTLOfKeys(ttl: UInt64) throws {
    var driver = Driver()
    let isValid = ttl == 100 || ttl == CommandLimits.maxKeyTTL
    let command = put("a", WriteOptions(lifetime: .milliseconds(ttl)))
    #expect(try driver.applyOneShot(command, as: .none).code == (isValid ? nil : .invalidTTL))
  }

  @Test(arguments: [
    Compare.Subject.value(key: [97], [1]), .allKeys(KeyRange.all, .value([1])),
  ])
  func limitsBytesReadByValueComparisons(subject: Compare.Subject) throws {
    var driver = Driver()
    let value = [UInt8](repeating: 2, count: CommandLimits.maxComparedBytes / 64)
    _ = try driver.applyOneShot(.operation(.put(Put(key: [97], value: value))), as: .none)
    for (count, code) in [(64, nil), (65, ErrorCode.tooManyOperations)] {
      let compares = Array(repeating: Compare(subject, .greater), count: count)
      let command = Command.operation(
        .transaction(TransactionOperation(compares: compares, then: []))
      )
      #expect(try driver.applyOneShot(command, as: .none).code == code)
    }
  }
}
