/// Watches over locks that end by themselves, as programs take them from Redis: two holders may never overlap.
///
/// A holder may count on a lock from the moment at which it hears that it has it, until its time to live is over, counted from when
/// it asked.
struct ExpiringLockChecker {
  private struct Holder {
    let client: Int
    let until: UInt64
  }

  private var holders: [Int: Holder] = [:]

  /// A client hears that it has a lock; answers what is wrong with that.
  mutating func acquire(_ lock: Int, by client: Int, until end: UInt64, at now: UInt64) -> String? {
    guard now < end else { return nil }
    if let other = holders[lock], now < other.until {
      return "client \(client + 1) gets lock \(lock), which client \(other.client + 1) holds"
    }
    holders[lock] = Holder(client: client, until: end)
    return nil
  }

  /// A client is about to give a lock back, and counts on it no more.
  mutating func release(_ lock: Int, by client: Int) {
    if holders[lock]?.client == client { holders[lock] = nil }
  }
}
