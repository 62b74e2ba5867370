import RoostBase

/// Bounds the memory that all client connections hold together.
///
/// Each connection has a small allowance, and the pool counts only what it holds beyond that. While
/// the pool is full, a connection that needs more must wait for an *overdraft*. Only a few
/// overdrafts exist at a time, which keeps memory bounded and still lets large requests finish.
struct ClientMemoryPool: Sendable {
  let byteLimit: Int
  let allowance: Int
  private let backlogByteCount: Int
  private let maxOverdrafts: Int
  private(set) var byteCount = 0
  /// The total size of all clients' requests in flight.
  var requestByteCount = 0
  private(set) var overdrafts: [ConnectionID] = []
  private var waiters = FIFOQueue<ConnectionID>()

  init(_ settings: ServerSettings) {
    (byteLimit, allowance) = (settings.maxClientBufferBytes, settings.clientAllowanceBytes)
    (backlogByteCount, maxOverdrafts) = (settings.requestBacklogBytes, settings.maxOverdrafts)
  }

  var isFull: Bool { byteCount >= byteLimit }
  var hasRequestBacklog: Bool { requestByteCount > backlogByteCount }
  /// Whether ``nextWaiter()`` would return a connection.
  var canWakeWaiter: Bool { !waiters.isEmpty && (!isFull || overdrafts.count < maxOverdrafts) }

  /// Records a change in the number of bytes that one connection holds.
  mutating func update(from old: Int, to new: Int) {
    byteCount += max(new - allowance, 0) - max(old - allowance, 0)
  }

  mutating func addWaiter(_ id: ConnectionID) { waiters.append(id) }

  /// Dequeues a connection that may continue, which needs an overdraft if the pool is still full.
  mutating func nextWaiter() -> ConnectionID? { canWakeWaiter ? waiters.popFirst() : nil }

  mutating func grantOverdraft(to id: ConnectionID) { overdrafts.append(id) }

  mutating func endOverdraft(of id: ConnectionID) { overdrafts.removeAll { $0 == id } }
}
