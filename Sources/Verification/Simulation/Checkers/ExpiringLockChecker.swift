/// Checks mutual exclusion for Redis-style locks that expire after a TTL.
///
/// A client holds a lock from the time it receives the reply until the TTL expires. The TTL is
/// measured from when the client sent the request.
struct ExpiringLockChecker {
  private struct Holder {
    let client: Int
    let deadline: UInt64
  }

  private var holders: [Int: Holder] = [:]

  /// Records that a client acquired a lock, returning a violation if another client still holds it.
  mutating func acquire(
    _ lock: Int,
    by client: Int,
    until deadline: UInt64,
    at now: UInt64
  ) -> String? {
    guard now < deadline else { return nil }
    if let other = holders[lock], now < other.deadline {
      return "client \(client + 1) acquired lock \(lock) while client \(other.client + 1) held it"
    }
    holders[lock] = Holder(client: client, deadline: deadline)
    return nil
  }

  /// Records that a client has stopped relying on a lock and is about to release it.
  mutating func release(_ lock: Int, by client: Int) {
    if holders[lock]?.client == client { holders[lock] = nil }
  }
}
