import RoostBase
import RoostWire

/// An example of every wire message, named as in Docs/reference/ENCODINGS.md.
enum CommandExamples {
  private static func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

  private static let token = Credential(token: "roost_0123456789abcdef")
  private static let range = KeyRange(prefix: bytes("jobs/"))
  private static let fence = Fence(lock: bytes("deploy"), token: 41)
  private static let entry = KeyValue(
    key: bytes("a"),
    value: bytes("1"),
    revisions: (Revision(5), Revision(7)),
    version: 2
  )

  private static let options: WriteOptions = {
    var options = WriteOptions(wantsPrevious: true, lifetime: .milliseconds(30_000))
    options.fence = fence
    options.condition = .version(3)
    return options
  }()

  private static let completeTransaction: TransactionOperation = {
    var query = RangeQuery(range)
    query.revision = Revision(7)
    query.changeCount = 2
    var transaction = TransactionOperation(then: [.range(query)])
    transaction.mode = .complete
    return transaction
  }()

  static let commands: [(name: String, command: Command)] = [
    ("put", .operation(.put(Put(key: bytes("a"), value: bytes("1"))))),
    ("put with all options", .operation(.put(Put(key: bytes("a"), value: [], options: options)))),
    ("delete", .operation(.delete(Delete(key: bytes("a"))))),
    (
      "delete range",
      .operation(.deleteRange(DeleteRange(range, wantsPrevious: true, limit: 100)))
    ),
    ("add", .operation(.update(Update(key: bytes("n"), .add(-2))))),
    ("append", .operation(.update(Update(key: bytes("n"), .append(bytes("xy")))))),
    ("reserve", .operation(.update(Update(key: bytes("n"), .reserve(cost: 1, limit: 5))))),
    ("enqueue", .operation(.enqueue(Enqueue(prefix: bytes("q/"), value: [49], delay: 100)))),
    ("unlock", .operation(.unlock(Fence(lock: bytes("deploy"), token: 41)))),
    ("claim", .acquire(Acquire([Acquire.Target(bytes("q/"), .claim)]))),
    (
      "transaction",
      .operation(
        .transaction(
          TransactionOperation(
            compares: [Compare(.version(key: bytes("a"), 2)), Compare(.lockHeld(fence))],
            then: [.put(Put(key: bytes("a"), value: bytes("2")))],
            otherwise: [.get(Get(key: bytes("a")))]
          )
        )
      )
    ),
    ("complete transaction", .operation(.transaction(completeTransaction))),
    ("open session", .openSession(OpenSession(ttl: 10_000, label: bytes("worker 7")))),
    ("keep alive", .keepAlive),
    ("keep alive with grants", .keepAliveWithGrants([41, 42])),
    ("close session", .closeSession),
    (
      "outcome",
      .outcome(Outcome(session: SessionID(0x0200_0002), sequence: SequenceNumber(9)))
    ),
    ("grant lease", .grantLease(ttl: 60_000)),
    ("renew leases", .renewLeases([0x0200_0003, 0x0200_0005])),
    ("revoke lease", .revokeLease(0x0200_0003)),
    ("grant named lease", .grantNamedLease(id: 1234, ttl: 60_000)),
    ("acquire", .acquire(Acquire([Acquire.Target(bytes("deploy"))], wait: 5000))),
    (
      "acquire two",
      .acquire(
        Acquire(
          [
            Acquire.Target(bytes("deploy"), .shared),
            Acquire.Target(bytes("slots"), .permits(2, of: 8)),
          ],
          owner: 1,
          wait: 0,
          delay: 1000
        )
      )
    ),
    ("release", .release(Release(token: 41, name: bytes("deploy")))),
    ("cancel acquire", .cancelAcquire(SequenceNumber(9))),
    ("force release", .forceRelease(bytes("deploy"), newestToken: 41)),
    ("bind prefix", .bindPrefix(BindPrefix(prefix: bytes("jobs/"), lock: bytes("deploy")))),
    ("unbind prefix", .unbindPrefix(bytes("jobs/"))),
    ("renew grant", .renewGrant(fence)),
    ("release grant", .releaseGrant(fence)),
    ("compact", .compact(Revision(1000))),
    ("machine", .machine(MachineCommand(version: 2, fence: fence, bytes("deposit")))),
    (
      "machine transaction",
      .machineTransaction(
        MachineCommand(bytes("order")),
        TransactionOperation(then: [.put(Put(key: [97], value: [49]))])
      )
    ),
    ("compact once", .compactOnce(Revision(1000))),
    ("configure", .configure(.storageQuota, 1 << 30)),
    ("set alarm", .setAlarm(Alarm(.noSpace, member: 2), isActive: true)),
    (
      "set user",
      .user(.set(bytes("billing"), [.write(bytes("orders/")), .limit(.requests, 500)]))
    ),
    ("remove user", .user(.remove(bytes("billing")))),
    (
      "add token",
      .user(.addToken(user: bytes("billing"), label: bytes("prod"), ttl: 86_400_000, token))
    ),
    ("remove token", .user(.removeToken(user: bytes("billing"), label: bytes("prod")))),
    ("enable auth", .user(.setAuthEnabled(true, initialAdmin: token))),
    (
      "set password",
      .user(.setPassword(user: bytes("billing"), PasswordSalt(Array(1...16)), token))
    ),
    (
      "change rules",
      .user(.changeRules(user: bytes("billing"), adding: [.monitor], removing: [.admin]))
    ),
  ]

  static let queries: [(name: String, query: Query)] = [
    ("get", .get(Get(key: bytes("a"), revision: Revision(7)))),
    (
      "range",
      .range(
        {
          var query = RangeQuery(range)
          query.limit = 100
          query.isReverse = true
          query.filter = RangeQuery.Filter(
            modified: Revision(5)...Revision(9),
            created: Revision(0)...Revision(9)
          )
          return query
        }()
      )
    ),
    ("transaction query", .transaction(TransactionOperation(then: [.get(Get(key: bytes("a")))]))),
    ("complete transaction query", .transaction(completeTransaction)),
    ("changes", .changes(WatchRequest(watch: 0, range: range, start: Revision(7)), offset: 512)),
    ("key count", .keyCount(RangeQuery(range), offset: 512)),
    ("status query", .status),
    ("sessions", .sessions(after: 0, limit: 100)),
    ("leases", .leases(after: 0x0200_0003, limit: 100)),
    ("lease", .lease(0x0200_0003, limit: 10)),
    ("lease keys", .leaseKeys(0x0200_0003, from: bytes("b"), limit: 10)),
    ("locks", .locks(from: bytes("d"), limit: 100)),
    ("lock", .lock(bytes("deploy"), limit: 10)),
    ("machine query", .machine(bytes("balance"))),
    ("current user", .currentUser),
    ("users", .users(after: [], limit: 100)),
    ("permission", .permission(bytes("billing"), .write(bytes("orders/17")))),
    ("current roles", .currentRoles),
  ]

  static let replies: [(name: String, reply: Reply)] = [
    ("failure", .failure(Failure(.lockBusy, bytes: bytes("deploy")))),
    ("done", .done),
    (
      "written",
      .written(WriteReply(revision: Revision(8), version: 3, number: -2, previous: entry))
    ),
    (
      "deleted",
      .deleted(DeleteReply(revision: Revision(8), count: 1, hasMore: true, previous: [entry]))
    ),
    ("value", .value(revision: Revision(8), entry)),
    (
      "page",
      .page(Page(revision: Revision(8), count: 1, next: bytes("b"), entries: [entry]))
    ),
    (
      "transaction reply",
      .transaction(
        TransactionReply(
          revision: Revision(8),
          succeeded: true,
          results: [.written(WriteReply(revision: Revision(8), version: 3))]
        )
      )
    ),
    (
      "deferred",
      .transaction(
        TransactionReply(
          revision: Revision(8),
          succeeded: true,
          results: [
            .deferred(
              DeferredReply(
                point: ReadPoint(revision: Revision(7), changeCount: 1),
                summary: .value(revision: Revision(8), nil)
              )
            )
          ],
          superseded: [SupersededVersion(changeIndex: 0, entry: entry)]
        )
      )
    ),
    (
      "session opened",
      .sessionOpened(
        OpenSessionReply(
          session: SessionID(0x0200_0002),
          ttl: 10_000,
          time: ClusterTime(15_000_000_000)
        )
      )
    ),
    ("lease granted", .leaseGranted(id: 0x0200_0003, ttl: 60_000)),
    ("renewed", .renewed([true, false])),
    ("grants", .grants([.held, .notHeld, .denied])),
    ("waiting", .lock(.waiting(ahead: 2))),
    ("granted", .lock(.granted(token: 41))),
    ("claimed", .lock(.claimed(token: 41, key: bytes("q/a")))),
    ("released", .released),
    ("outcome executed", .outcome(.executed(.done))),
    ("outcome aborted", .outcome(.aborted)),
    ("watching", .watching(from: Revision(8))),
    ("bounded read", .boundedRead(age: 40_000_000, .value(revision: Revision(9), nil))),
    ("machine reply", .machine(.response(bytes("5")))),
    ("status", .inspection(.status(StateStatus()))),
    (
      "session list",
      .inspection(
        .sessions([
          SessionInfo(
            id: SessionID(0x0200_0002),
            ttl: 10_000,
            remaining: 9000,
            storedBytes: 64,
            attached: (keys: 3, lockRequests: 1),
            label: bytes("worker 7")
          )
        ])
      )
    ),
    ("lease list", .inspection(.leases([lease]))),
    ("lease detail", .inspection(.lease(lease, keys: [bytes("a")]))),
    (
      "lock list",
      .inspection(.locks([LockSummary(name: bytes("deploy"), holders: 1, waiters: 2)]))
    ),
    (
      "lock detail",
      .inspection(
        .lock(LockInfo(counts: (1, 0), remainingLockDelay: 0, holders: [lockRequest], waiters: []))
      )
    ),
    (
      "user list",
      .inspection(
        .users(
          isAuthEnabled: true,
          [
            UserInfo(
              name: bytes("billing"),
              rules: [.write(bytes("orders/"))],
              tokens: [UserInfo.Token(label: bytes("prod"), remaining: 86_400_000)]
            )
          ]
        )
      )
    ),
    ("change page", .inspection(.changes(nextOffset: 512, []))),
    ("key count term", .inspection(.keyCount(nextOffset: 512, term: -3))),
    (
      "allowed",
      .inspection(.permission(UserPermission(.write(bytes("orders/")), of: bytes("billing"))))
    ),
  ]

  private static let lease = LeaseInfo(
    id: 0x0200_0003,
    ttl: 60_000,
    remaining: 59_000,
    owner: SessionID(0x0200_0002),
    keyCount: 1
  )

  private static let lockRequest: LockRequestInfo = {
    var info = LockRequestInfo()
    info.session = SessionID(0x0200_0002)
    info.sequence = SequenceNumber(9)
    info.token = 41
    info.age = 1500
    info.permits = 1
    info.label = bytes("worker 7")
    return info
  }()

  static let events: [(name: String, event: Event)] = [
    ("lock resolved", .lockResolved(SequenceNumber(9), .lock(.granted(token: 41)))),
    ("lock lost", .lockLost(token: 41, name: bytes("deploy"))),
    (
      "watch event",
      .watch(
        WatchEvent(
          watches: [1, 4],
          revision: Revision(8),
          hasMore: true,
          changes: [WatchEvent.Change(isRemoval: false, entry: entry, previous: entry)]
        )
      )
    ),
    (
      "watch end",
      .watch(WatchEvent(watches: [1], revision: Revision(3), compactedBelow: Revision(100)))
    ),
  ]

  static let watch: WatchRequest = {
    var request = WatchRequest(watch: 1, range: range, start: Revision(8))
    request.wantsPrevious = true
    request.wantsProgress = true
    return request
  }()

  /// The encoded form of every example.
  static var all: [(name: String, bytes: [UInt8])] {
    commands.map { ($0.name, $0.command.encoded()) }
      + queries.map { ($0.name, $0.query.encoded()) }
      + replies.map { ($0.name, $0.reply.encoded()) }
      + events.map { ($0.name, $0.event.encoded()) }
      + [("watch", watch.encoded())]
  }
}
