import RoostBase
import RoostWire
import Testing

@Suite struct CommandTraitsTests {
  private static let allKinds = (UInt8.min...UInt8.max).compactMap(CommandKind.init(rawValue:))
  private static let userKinds: Set<CommandKind> = [
    .setUser, .removeUser, .addToken, .removeToken, .setAuthEnabled, .setPassword,
    .changeUserRules,
  ]

  private func kinds(where predicate: (CommandTraits) -> Bool) -> Set<CommandKind> {
    Set(Self.allKinds.filter { predicate($0.traits) })
  }

  private func header(_ command: [UInt8]) -> RequestHeader {
    let request = RequestIdentity.node.encoded() + command
    return RequestHeader(request.span)
  }

  @Test func flagsOfEveryKind() {
    let renewals: Set<CommandKind> = [.keepAlive, .keepAliveWithGrants, .renewLeases, .renewGrant]
    let essential = Self.userKinds.union([
      .openSession, .closeSession, .revokeLease, .release, .cancelAcquire, .forceRelease,
      .releaseGrant, .configure,
    ])
    let administrative = Self.userKinds.union([
      .forceRelease, .bindPrefix, .unbindPrefix, .configure, .setAlarm,
    ])
    #expect(kinds(where: \.isRenewal) == renewals)
    #expect(kinds(where: \.isRecurring) == renewals.union([.acquire]))
    #expect(
      kinds(where: \.mayOverdrawRateLimit)
        == renewals.union([.closeSession, .release, .releaseGrant, .revokeLease])
    )
    #expect(kinds(where: \.isEssential) == essential)
    #expect(kinds(where: \.isAdministrative) == administrative)
    #expect(kinds(where: \.changesUsers) == Self.userKinds)
  }

  @Test func growthOfEveryKind() {
    let expected: [CommandTraits.Growth: Set<CommandKind>] = [
      .always: [
        .put, .enqueue, .grantLease, .grantNamedLease, .bindPrefix, .machine, .machineTransaction,
      ],
      .dependsOnOperation: [.update, .transaction, .completeTransaction],
    ]
    for (growth, members) in expected { #expect(kinds { $0.growth == growth } == members) }
  }

  @Test func costOfEveryKind() {
    for kind in Self.allKinds {
      let expected: (isExpensive: Bool, work: Int, latency: OperationKind) =
        switch kind {
        case .put, .delete, .update, .openSession, .grantLease, .grantNamedLease: (false, 0, .write)
        case .keepAlive, .keepAliveWithGrants, .renewLeases, .renewGrant: (false, 256 * 26, .write)
        case .acquire, .release, .cancelAcquire: (false, 1 << 17, .lock)
        case .machine: (true, 1 << 17, .write)
        default: (true, 1 << 21, .write)
        }
      let parsed = header([kind.rawValue, 0])
      let actual = (parsed.mayBeExpensive, parsed.worstCaseWork, parsed.operationKind)
      #expect(parsed.kind == kind && actual == expected, "\(kind)")
    }
  }

  @Test func costDependsOnFlagsAndSize() {
    for kind in [CommandKind.put, .delete, .update] {
      let parsed = header([kind.rawValue, 1])
      #expect(parsed.mayBeExpensive && parsed.worstCaseWork == 1 << 21)
    }
    let append = header(Command.operation(.update(Update(key: [97], .append([1])))).encoded())
    #expect(!append.mayBeExpensive && append.worstCaseWork == 1 << 21)
    let close = header(Command.closeSession.encoded())
    #expect(!close.mayBeExpensive && close.worstCaseWork == 0)
    let padding = [UInt8](repeating: 0, count: 1 << 20)
    #expect(header([CommandKind.transaction.rawValue] + padding).worstCaseWork == 1 << 25)
    #expect(header(Command.keepAlive.encoded()).isSmallRenewal)
    #expect(!header([CommandKind.renewLeases.rawValue] + padding).isSmallRenewal)
  }

  @Test func layoutsAgreeWithEncoders() throws {
    let key = [UInt8](repeating: 97, count: 300)
    var options = WriteOptions()
    options.wantsPrevious = true
    let rows: [(operation: Operation, isPut: Bool, flags: UInt8, isAppend: Bool)] = [
      (.put(Put(key: key, value: [3])), true, 0, false),
      (.put(Put(key: key, value: [], options: options)), true, options.flags, false),
      (.delete(Delete(key: key)), false, 0, false),
      (.update(Update(key: key, .add(3))), false, 0, false),
      (.update(Update(key: key, .append([1]))), false, 0, true),
    ]
    for row in rows {
      let bytes = Command.operation(row.operation).encoded()
      let position = KeyCommandLayout.keyRange(in: bytes.span)
      let range = try #require(position)
      let isPut = KeyCommandLayout.isPut(bytes.span)
      let isAppend = !isPut && KeyCommandLayout.isAppend(bytes.span)
      let flags = KeyCommandLayout.flags(of: bytes.span)
      let truncated = KeyCommandLayout.keyRange(
        in: bytes.span.extracting(..<(range.upperBound - 1))
      )
      #expect(Array(bytes[range]) == key && truncated == nil)
      #expect((isPut, flags, isAppend) == (row.isPut, row.flags, row.isAppend))
    }
    let ids = [0, 7].map { OneShotID(high: 1, low: 2, fingerprint: $0) }
    for identity in ids.map({ RequestIdentity.oneShot($0, expiry: .zero) }) + [.node] {
      let bytes = Request(identity, .keepAlive).encoded()
      let offset = RequestLayout.commandOffset(in: bytes.span)
      #expect(offset == identity.encoded().count)
    }
  }

  @Test func truncatedRequestIsFreeAndUnknownCommandIsExpensive() {
    let truncated = header([])
    let unknown = header([255, 0])
    #expect(truncated.commandOffset == nil && truncated.worstCaseWork == 0)
    #expect(unknown.kind == nil && unknown.mayBeExpensive && unknown.worstCaseWork == 1 << 21)
  }
}
