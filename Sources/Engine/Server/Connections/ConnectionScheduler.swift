import RoostBase

/// Decides which connection to serve next, and meters the work done for clients in each turn.
///
/// Members go first. The accounts then share the turn equally, however many connections each has,
/// except that the unauthenticated ones get less. An account that overruns its part, such as with a
/// TLS handshake, owes the difference and sits out later turns.
///
/// An account's clients are served round-robin in three classes: those that renew sessions or
/// leases, other light clients, and heavy clients, which get one slice of work per turn. The caller
/// skips connections that closed while queued.
struct ConnectionScheduler: Sendable {
  enum Priority: Sendable { case renewing, light, heavy }

  /// The clients of one account that have work.
  private struct Queue: Sendable {
    var renewing = FIFOQueue<ConnectionID>()
    var light = FIFOQueue<ConnectionID>()
    /// The heavy clients, each with the turn that it must wait out.
    var heavy = FIFOQueue<(id: ConnectionID, turn: UInt64)>()
    var debt = 0
    /// Whether the account is waiting, being served, or was served in this turn.
    var isActive = false
  }

  /// The part of a turn that belongs to one account, in terms of `spent`.
  private struct Visit: Sendable {
    let account: AccountID
    let start: Int
    let end: Int
    /// The point at which heavy clients stop being served.
    var heavyEnd: Int?
  }

  private static let minQuantum = 16 << 10
  /// The limit on a debt.
  ///
  /// TLS is timed with a clock, so its cost includes any time that the process was stopped.
  private static let maxDebt = 8 * WorkBudget.maxAtomicCost

  static let closeCost = 16 << 10
  static let maxReadSize = 1 << 18

  /// The work after which a turn stops serving queued clients.
  ///
  /// The same amount again is available for the replies, events, and timers that follow.
  let inputLimit: Int
  let memberBytesPerTurn: Int
  /// The work done for clients in this turn.
  private(set) var spent = 0
  /// The number of turns so far, which lets connections reset their own meters lazily.
  private(set) var turn: UInt64 = 1
  private(set) var memberByteCount = 0

  private var members = FIFOQueue<ConnectionID>()
  /// The members that must wait for the next turn.
  private var postponedMembers: [ConnectionID] = []
  /// The queues, indexed by account.
  private var queues = [Queue](repeating: Queue(), count: AccountID.strangers.index + 1)
  /// The queue of ``AccountID/newcomers``.
  private var newcomers = NewcomerQueue()
  private var readsNewcomers = true
  private var waitingAccounts = FIFOQueue<AccountID>()
  /// The accounts that have had their part of this turn and still have work.
  private var servedAccounts: [AccountID] = []
  private var visit: Visit?
  private var visitCount = 0
  /// The work in this turn for closing connections, and for the last reads before that.
  private var closingWork = 0

  init(_ settings: ServerSettings) {
    inputLimit = settings.turnBudget
    memberBytesPerTurn = settings.memberBytesPerTurn
  }

  /// The work after which a client must wait for the next turn.
  var slice: Int { inputLimit / 4 }
  /// The work in one turn that makes a client heavy.
  var heavyThreshold: Int { inputLimit / 16 }
  /// The number of connections or waiters that one step may visit before it yields.
  var visitLimit: Int { max(inputLimit / WorkBudget.requestCost, 1) }
  var remaining: Int { max(2 * inputLimit - spent, 0) }

  /// Whether this turn has time to close another connection on the server's own initiative.
  var canClose: Bool { closingWork < WorkBudget.maxAtomicCost / 2 }

  var hasPendingWork: Bool {
    !(waitingAccounts.isEmpty && servedAccounts.isEmpty && postponedMembers.isEmpty)
  }

  mutating func beginTurn() {
    turn += 1
    endVisit()
    spent = 0
    memberByteCount = 0
    visitCount = 0
    closingWork = 0
    for id in postponedMembers { members.append(id) }
    for account in servedAccounts { waitingAccounts.append(account) }
    postponedMembers.clear()
    servedAccounts.clear()
  }

  mutating func charge(_ work: Int) { spent += work }

  mutating func didClose(_ id: ConnectionID, from origin: ClientOrigin) {
    newcomers.remove(id, from: origin)
    closingWork += Self.closeCost
    spent += Self.closeCost
  }

  /// Dequeues a newcomer that is read out of order, which leaves less time to close connections.
  mutating func didGrantLastRead(to id: ConnectionID, from origin: ClientOrigin) {
    newcomers.remove(id, from: origin)
    closingWork += 2 * Self.closeCost
  }

  mutating func didReadFromMember(byteCount: Int) { memberByteCount += byteCount }

  mutating func enqueue(member id: ConnectionID) {
    if memberByteCount < memberBytesPerTurn {
      members.append(id)
    } else {
      postponedMembers.append(id)
    }
  }

  mutating func enqueue(client id: ConnectionID, of account: AccountID, _ priority: Priority) {
    while queues.count <= account.index { queues.append(Queue()) }
    switch priority {
    case .renewing: queues[account.index].renewing.append(id)
    case .light: queues[account.index].light.append(id)
    case .heavy: queues[account.index].heavy.append((id, turn))
    }
    activate(account)
  }

  mutating func enqueue(newcomer id: ConnectionID, from origin: ClientOrigin) {
    newcomers.append(id, from: origin)
    activate(.newcomers)
  }

  /// Starts or stops serving the connections that haven't been answered yet.
  mutating func setReadsNewcomers(_ reads: Bool) {
    readsNewcomers = reads
    if reads, !newcomers.isEmpty { activate(.newcomers) }
  }

  mutating func nextMember() -> ConnectionID? { members.popFirst() }

  /// Dequeues a client, or returns `nil` if none may be served in this turn.
  ///
  /// All work until the next call counts toward that client's account.
  mutating func nextClient() -> ConnectionID? {
    while spent < inputLimit {
      if let visit, spent < visit.end, let id = nextClient(in: visit) { return id }
      endVisit()
      guard let account = waitingAccounts.popFirst() else { break }
      let rivalCount = waitingAccounts.count + visitCount
      visitCount += 1
      let quantum = inputLimit / max(rivalCount + 1, account.isUser ? 1 : 8)
      let debt = rivalCount == 0 ? 0 : queues[account.index].debt
      let end = spent + max(quantum, Self.minQuantum) - debt
      visit = Visit(account: account, start: spent, end: end)
    }
    endVisit()
    return nil
  }

  private mutating func activate(_ account: AccountID) {
    guard !queues[account.index].isActive else { return }
    queues[account.index].isActive = true
    waitingAccounts.append(account)
  }

  private mutating func endVisit() {
    guard let visit = visit.take() else { return }
    let index = visit.account.index
    queues[index].debt = min(max(spent - visit.end, 0), Self.maxDebt)
    let isIdle =
      visit.account == .newcomers
      ? newcomers.isEmpty || !readsNewcomers
      : queues[index].renewing.isEmpty && queues[index].light.isEmpty && queues[index].heavy.isEmpty
    if isIdle { queues[index].isActive = false } else { servedAccounts.append(visit.account) }
  }

  /// Dequeues one of an account's clients.
  ///
  /// The lower classes each go first in one of every four turns, so that they can't starve.
  private mutating func nextClient(in visit: Visit) -> ConnectionID? {
    guard visit.account != .newcomers else { return readsNewcomers ? newcomers.pop() : nil }
    let index = visit.account.index
    if turn % 4 == 0, let id = nextHeavyClient(index) { return id }
    if turn % 4 == 2, spent - visit.start < slice, let id = queues[index].light.popFirst() {
      return id
    }
    return queues[index].renewing.popFirst() ?? queues[index].light.popFirst()
      ?? nextHeavyClient(index)
  }

  /// Dequeues a heavy client.
  ///
  /// An account's heavy clients share one slice per turn, which keeps turns short for others.
  private mutating func nextHeavyClient(_ index: Int) -> ConnectionID? {
    guard let first = queues[index].heavy.first, first.turn < turn else { return nil }
    let end = visit?.heavyEnd ?? spent + slice
    visit?.heavyEnd = end
    return spent < end ? queues[index].heavy.popFirst()?.id : nil
  }
}

/// The connections that are waiting for the node to start their handshakes.
///
/// Origins are served round-robin, so that a flood from some doesn't keep out the others. The
/// newest connection of an origin goes first, because in a backlog the oldest are about to give up.
private struct NewcomerQueue: Sendable {
  private var stacks: [ClientOrigin: ConnectionList] = [:]
  private var origins = FIFOQueue<ClientOrigin>()

  var isEmpty: Bool { origins.isEmpty }

  mutating func append(_ id: ConnectionID, from origin: ClientOrigin) {
    if stacks[origin] == nil { origins.append(origin) }
    stacks[origin, default: ConnectionList()].append(id)
  }

  mutating func pop() -> ConnectionID? {
    while let origin = origins.popFirst() {
      let id = stacks[origin]?.last
      if let id { remove(id, from: origin) }
      if stacks[origin]?.isEmpty == true { stacks[origin] = nil } else { origins.append(origin) }
      if let id { return id }
    }
    return nil
  }

  mutating func remove(_ id: ConnectionID, from origin: ClientOrigin) { stacks[origin]?.remove(id) }
}
