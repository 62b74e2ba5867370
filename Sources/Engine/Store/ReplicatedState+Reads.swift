import RoostBase
package import RoostWire

/// Read-only queries against the current state.
extension ReplicatedState {
  /// Returns whether a range has any live key, at a fraction of the cost of a query.
  package func hasKey(in range: KeyRange) -> Bool {
    var isFound = false
    keyspace.tree.visit(from: range.start.span, to: range.end, liveOnly: true) { _ in
      isFound = true
      return false
    }
    return isFound
  }

  /// Executes a query and appends its reply.
  ///
  /// - Parameters:
  ///   - query: An encoded `Query`.
  ///   - credential: The credential of the client's connection.
  ///   - output: The buffer to append the reply to.
  /// - Returns: The approximate number of keys or other items visited.
  @discardableResult
  package func read(
    _ query: borrowing Span<UInt8>,
    by credential: Credential = .none,
    into output: inout [UInt8]
  ) -> Int {
    let start = output.count
    let principal = users.principal(with: credential, at: time)
    if let key = Self.fastPathKeyRange(query), canGet(query.extracting(key), principal) {
      appendValue(keyspace.find(query.extracting(key)), at: visibleRevision, to: &output)
      return 1
    }
    var work = WorkBudget.unlimited
    do throws(WireError) {
      let query = try Query(decodingAll: query)
      do throws(Failure) {
        try authorize(query, for: principal)
        try executeQuery(query, credential: credential, principal, &work, into: &output)
      } catch {
        output.removeSubrange(start...)
        error.encode(into: &output)
      }
    } catch {
      Failure(.malformed).encode(into: &output)
    }
    // Listings don't measure their work, so estimate their item count from the reply.
    let listedCount = min((output.count - start) / 16, 4 * limits.maxListItems)
    return 4 + max(work.spent / WorkBudget.keyCost, listedCount)
  }

  /// Returns the byte range of the key, or `nil` unless the query is a `get` at the latest
  /// revision.
  ///
  /// This is the most common kind of query.
  static func fastPathKeyRange(_ query: borrowing Span<UInt8>) -> Range<Int>? {
    guard query.count > 11, query[0] == 5 else { return nil }
    let keyEnd = query.count - 8
    var revision = query.extracting(droppingFirst: keyEnd)
    guard Int(query[1]) | Int(query[2]) << 8 == keyEnd - 3,
      keyEnd - 3 <= CommandLimits.keyByteCount, (try? revision.read(UInt64.self)) == 0
    else { return nil }
    return 3..<keyEnd
  }

  func appendValue(_ record: KeyRecord?, at revision: Revision, to output: inout [UInt8]) {
    ReplyWriter.beginValue(revision: revision, in: &output)
    output.append(record == nil ? 0 : 1)
    record?.encode(into: &output)
  }

  private func canGet(_ key: borrowing Span<UInt8>, _ principal: Principal) -> Bool {
    guard !principal.isUnrestricted else { return true }
    guard let userIndex = principal.userIndex else { return false }
    return users.canRead(userIndex, key)
  }

  private func executeQuery(
    _ query: Query,
    credential: Credential,
    _ principal: Principal,
    _ work: inout WorkBudget,
    into output: inout [UInt8]
  ) throws(Failure) {
    switch query {
    case .get(let get):
      let (revision, record) = try find(get, &work)
      appendValue(record, at: revision, to: &output)
    case .transaction(let transaction): try read(transaction, &work, into: &output)
    case .range(let range):
      var countWork = WorkBudget(limit: Self.maxCountWork)
      defer { work.charge(bytes: countWork.spent) }
      let view = try view(of: range, usesHolds: true)
      if let page = countPinned(range, view, &countWork) {
        return Reply.page(page).encode(into: &output)
      }
      readPage(range, view, &work, into: &output)
    case .changes(let watch, let offset):
      try readChanges(of: watch, offset: offset, &work, into: &output)
    case .keyCount(let query, let offset):
      try countKeys(query, offset: offset, &work, into: &output)
    case .status: Reply.inspection(.status(status(for: principal))).encode(into: &output)
    case .sessions(let id, let limit): listSessions(after: SessionID(id), limit, into: &output)
    case .leases(let id, let limit): listLeases(after: LeaseNumber(id), limit, into: &output)
    case .lease(let id, let limit):
      try describe(lease: LeaseNumber(id), from: [], limit, for: principal, into: &output)
    case .leaseKeys(let id, let key, let limit):
      try describe(lease: LeaseNumber(id), from: key, limit, for: principal, into: &output)
    case .locks(let name, let limit): listLocks(from: name, limit, into: &output)
    case .lock(let name, let limit): describe(lock: name, limit, for: principal, into: &output)
    case .machine(let machineQuery): try queryMachine(machineQuery, into: &output)
    case .currentUser: reportUser(of: credential, into: &output)
    case .currentRoles: reportRoles(of: credential, into: &output)
    case .users(let name, let limit): listUsers(after: name, limit, into: &output)
    case .permission(let name, let rule): try reportPermission(rule, of: name, into: &output)
    }
  }

  /// Validates and returns the revision to read at, where a request for 0 means the latest.
  func resolveRevision(_ requested: Revision) throws(Failure) -> Revision {
    guard requested > .zero else { return visibleRevision }
    guard requested >= keyspace.minReadableRevision else {
      throw Failure(.compacted, detail: keyspace.minReadableRevision)
    }
    guard requested <= keyspace.revision else {
      throw Failure(.futureRevision, detail: keyspace.revision)
    }
    return requested
  }

  /// Validates and returns the state that a range query reads.
  ///
  /// If `usesHolds` is set, the query may read compacted history that ``HistoryHolds`` still
  /// retains. This applies only to a query for a `ReadPoint`, which is one step of a transaction.
  func view(of query: RangeQuery, usesHolds: Bool = false) throws(Failure) -> KeyspaceView {
    guard let changeCount = query.changeCount else {
      let revision = try resolveRevision(query.revision)
      return KeyspaceView(revision: revision, isLatest: query.readsLatest)
    }
    var view = KeyspaceView(revision: query.revision, changeCount: changeCount)
    let held = usesHolds ? keyspace.holds.oldestRevision : nil
    guard view.revision >= min(keyspace.minReadableRevision, held ?? HistoryHolds.noRevision) else {
      throw Failure(.compacted, detail: keyspace.minReadableRevision)
    }
    guard view.revision < keyspace.revision.advanced(by: changeCount == 0 ? 1 : 0) else {
      throw Failure(.futureRevision, detail: keyspace.revision)
    }
    guard changeCount > 0 else { return view }
    let first = keyspace.changes.position(ofRevision: view.revision.next)
    let end = keyspace.changes.position(ofRevision: view.revision.advanced(by: 2))
    view.firstHiddenChange = min(first.addingSaturating(changeCount), end)
    return view
  }

  /// Counts the keys at a past revision without scanning the range.
  ///
  /// Returns `nil` for other queries, and if too much has changed since that revision. The caller
  /// then scans one page of the range.
  private func countPinned(
    _ requested: RangeQuery,
    _ view: KeyspaceView,
    _ work: inout WorkBudget
  ) -> Page? {
    guard requested.countOnly, !view.isLatest, requested.filter == nil else { return nil }
    let query = applyInjectedBug(to: requested)
    let start = query.range.start
    let end = query.range.end
    let changes = keyspace.changes
    let first = view.firstHiddenChange ?? changes.position(ofRevision: view.revision.next)
    guard ChangeLog.skipCost * Int(changes.nextPosition - first) < work.remaining else {
      return nil
    }
    let (growth, next) = changes.keyCountChange(from: start, to: end, since: first, &work)
    guard next == changes.nextPosition else { return nil }
    let count = keyspace.tree.liveCount(from: start.span, to: end) - growth
    return Page(revision: view.revision, count: UInt64(count), next: nil, entries: [])
  }

  /// Returns the revision that a get reads, and the key's version at that revision.
  func find(
    _ get: Get,
    _ work: inout WorkBudget
  ) throws(Failure) -> (revision: Revision, record: KeyRecord?) {
    let revision = try resolveRevision(get.revision)
    guard get.revision > .zero else { return (revision, keyspace.find(get.key.span)) }
    let newest = keyspace.tree.find(get.key.span)
    return (revision, newest.flatMap { keyspace.version(of: $0, at: revision, &work) })
  }

  /// Appends the first page of a range as the reply to a query.
  func readPage(
    _ query: RangeQuery,
    _ view: KeyspaceView,
    _ work: inout WorkBudget,
    into output: inout [UInt8]
  ) {
    var allowance = Allowance(keys: limits.scanKeys)
    read(query, view, &allowance, &work, into: &output)
  }

  /// Appends the first page of a range, and returns its count and whether it is also the last.
  @discardableResult
  func read(
    _ requested: RangeQuery,
    _ view: KeyspaceView,
    _ allowance: inout Allowance,
    _ work: inout WorkBudget,
    into output: inout [UInt8]
  ) -> (count: UInt64, isLast: Bool) {
    let query = applyInjectedBug(to: requested)
    let range = query.range
    let revision = view.revision
    if view.needsNoScan(for: query) {
      let count = keyspace.tree.liveCount(from: range.start.span, to: range.end)
      let page = Page(
        revision: revision,
        count: UInt64(count),
        next: nil,
        entries: []
      )
      Reply.page(page).encode(into: &output)
      return (page.count, true)
    }
    ReplyWriter.beginPage(revision: revision, in: &output)
    var page = PageBuilder(query, limits)
    var entries: [UInt8] = []
    allowance.withPage(limits) { allowance in
      keyspace.tree.visit(
        from: range.start.span,
        to: range.end,
        isReverse: query.isReverse,
        liveOnly: view.isLatest
      ) { newest in
        let record = view.isLatest ? newest : keyspace.version(of: newest, in: view, &work)
        guard allowance.spend(scanning: record) else { return page.end(before: newest) }
        guard let record else {
          work.charge(steps: 1)
          return true
        }
        work.charge(keys: 1)
        applyInjectedBug(to: &allowance, afterScanning: newest)
        return page.add(record, to: &entries)
      }
    }
    output.append(littleEndian: page.count)
    output.append(page.nextKey == nil ? 0 : 1)
    output.append(short: page.nextKey ?? [])
    output.append(littleEndian: query.countOnly ? 0 : UInt32(page.count))
    output.append(contentsOf: entries)
    return (page.count, page.nextKey == nil)
  }

  /// The store's sizes and revision bounds, computed without scanning.
  package var status: StateStatus {
    var status = StateStatus()
    status.revision = keyspace.revision.rawValue
    status.oldestRevision = keyspace.minReadableRevision.rawValue
    status.time = time.rawValue
    status.keys = UInt64(keyspace.tree.liveCount)
    status.keyBytes = keyspace.liveBytes
    status.changes = UInt64(keyspace.changes.count)
    status.historyBytes = keyspace.historyBytes
    status.sessions = UInt64(sessions.count - quotas.nodeSessionCount)
    status.storedReplyBytes = UInt64(storedReplyBytes)
    status.leases = UInt64(leases.count)
    status.locks = UInt64(locks.records.count)
    status.lockRequests = UInt64(locks.requests.count)
    status.oneShots = UInt64(replyCache.count)
    status.stateHash = stateHash
    return status
  }

  /// Returns the part of ``status`` that the principal may see.
  ///
  /// The sizes and the hash reveal what other users store, so they require `monitor`.
  private func status(for principal: Principal) -> StateStatus {
    guard !permits(.monitor, principal) else { return status }
    var visible = StateStatus()
    visible.revision = keyspace.revision.rawValue
    visible.oldestRevision = keyspace.minReadableRevision.rawValue
    visible.time = time.rawValue
    return visible
  }

  /// The number of granted and waiting lock requests.
  package var lockRequestCounts: (holding: Int, waiting: Int) {
    (locks.grants.liveCount, locks.requests.count - locks.grants.liveCount)
  }
}

/// A builder for one page of range query results.
private struct PageBuilder {
  let query: RangeQuery
  let keyLimit: Int
  let byteLimit: Int
  var count: UInt64 = 0
  var byteCount = 0
  /// The cursor for the next page, set when this page is full.
  var nextKey: [UInt8]?

  init(_ query: RangeQuery, _ limits: StateLimits) {
    self.query = query
    let requestedKeys = query.limit == 0 ? limits.pageKeys : Int(query.limit)
    keyLimit = query.countOnly ? .max : min(requestedKeys, limits.pageKeys)
    let requestedBytes = query.byteLimit == 0 ? limits.pageBytes : Int(query.byteLimit)
    byteLimit = min(requestedBytes, limits.pageBytes)
  }

  /// Adds the next key if it matches and fits, and returns whether the scan should continue.
  mutating func add(
    _ record: KeyRecord,
    to entries: inout [UInt8]
  ) -> Bool {
    guard matchesFilter(record) else { return true }
    var size = query.countOnly ? 0 : record.encodedByteCount(withValue: !query.keysOnly)
    if query.includesValueSizes, !query.countOnly { size += MemoryLayout<UInt32>.size }
    let isFull = count >= UInt64(keyLimit) || (count > 0 && byteCount + size > byteLimit)
    guard !isFull else { return end(before: record) }
    count += 1
    byteCount += size
    guard !query.countOnly else { return true }
    if query.includesValueSizes {
      record.encodeWithValueSize(into: &entries)
    } else {
      record.encode(into: &entries, withValue: !query.keysOnly)
    }
    return true
  }

  private func matchesFilter(_ record: KeyRecord) -> Bool {
    guard let filter = query.filter else { return true }
    return filter.modified.contains(record.modified)
      && filter.created.contains(record.created)
  }

  /// Ends the page and returns `false`, which stops the scan.
  mutating func end(before record: KeyRecord) -> Bool {
    // A forward scan resumes at this key. A reverse scan needs an exclusive upper bound, so use the
    // key's immediate successor.
    nextKey = query.isReverse ? record.key + [0] : record.key
    return false
  }
}
