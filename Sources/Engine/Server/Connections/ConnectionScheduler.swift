import RoostBase

/// Decides which connection to serve next, and meters the work done for clients in each turn.
///
/// Members go first. Clients are served round-robin in three classes: those that renew sessions or
/// leases, other light clients, and heavy clients, which get one slice of work per turn. The caller
/// skips connections that closed while queued.
struct ConnectionScheduler: Sendable {
  enum Priority: Sendable { case renewing, light, heavy }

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
  private var renewing = FIFOQueue<ConnectionID>()
  private var light = FIFOQueue<ConnectionID>()
  private var heavy = FIFOQueue<ConnectionID>()
  /// The connections that must wait for the next turn.
  private var postponedMembers: [ConnectionID] = []
  private var postponedClients: [ConnectionID] = []
  /// The value of `spent` at which this turn stops serving heavy clients.
  private var heavyLimit: Int?

  init(_ settings: ServerSettings) {
    (inputLimit, memberBytesPerTurn) = (settings.turnBudget, settings.memberBytesPerTurn)
  }

  /// The work after which a client must wait for the next turn.
  var slice: Int { inputLimit / 4 }
  /// The work in one turn that makes a client heavy.
  var heavyThreshold: Int { inputLimit / 16 }
  var remaining: Int { max(2 * inputLimit - spent, 0) }

  var hasPendingWork: Bool {
    !(renewing.isEmpty && light.isEmpty && heavy.isEmpty && postponedClients.isEmpty
      && postponedMembers.isEmpty)
  }

  mutating func beginTurn() {
    turn += 1
    (spent, memberByteCount, heavyLimit) = (0, 0, nil)
    for id in postponedMembers { members.append(id) }
    for id in postponedClients { heavy.append(id) }
    postponedMembers.removeAll(keepingCapacity: true)
    postponedClients.removeAll(keepingCapacity: true)
  }

  mutating func charge(_ work: Int) { spent += work }

  mutating func didReadFromMember(byteCount: Int) { memberByteCount += byteCount }

  mutating func enqueue(member id: ConnectionID) {
    if memberByteCount < memberBytesPerTurn {
      members.append(id)
    } else {
      postponedMembers.append(id)
    }
  }

  mutating func enqueue(client id: ConnectionID, _ priority: Priority) {
    switch priority {
    case .renewing: renewing.append(id)
    case .light: light.append(id)
    case .heavy: postponedClients.append(id)
    }
  }

  mutating func nextMember() -> ConnectionID? { members.popFirst() }

  /// Dequeues a client, or returns `nil` if none may be served in this turn.
  ///
  /// The lower classes each go first in one of every four turns, so that they can't starve.
  mutating func nextClient() -> ConnectionID? {
    guard spent < inputLimit else { return nil }
    if turn % 4 == 0, let id = nextHeavyClient() { return id }
    if turn % 4 == 2, spent < slice, let id = light.popFirst() { return id }
    return renewing.popFirst() ?? light.popFirst() ?? nextHeavyClient()
  }

  /// Dequeues a heavy client.
  ///
  /// They share one slice per turn, which keeps turns short for others.
  private mutating func nextHeavyClient() -> ConnectionID? {
    guard !heavy.isEmpty else { return nil }
    let limit = heavyLimit ?? spent + slice
    heavyLimit = limit
    return spent < limit ? heavy.popFirst() : nil
  }
}
