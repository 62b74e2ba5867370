import RoostBase
import RoostClientCore
package import RoostValues
import RoostWire

// The operations that queues and rate limiters are built on. See Docs/reference/ENCODINGS.md.

extension Keyspace {
  /// Locks the first available key under a prefix that ends with a slash.
  ///
  /// The grant's only lock has the full name of the key. If `waits` is `false`, the result is `nil`
  /// when no key is available.
  package func claimFirst(under prefix: Key, waits: Bool) async throws -> Grant? {
    let name = try targets(of: [.exclusive(prefix)])[0].name
    return try await acquire(
      targets: [Acquire.Target(name, .claim)],
      timeout: waits ? nil : .zero,
      lockDelay: .zero
    )
  }

  /// Increments a key's version without using more space, and returns the entry as it was before.
  ///
  /// The result is `nil` if the key doesn't exist.
  package func touch(_ key: Key, under grant: Grant) async throws -> Entry<[UInt8]>? {
    let options = PutOptions(if: .present, expiration: .kept, guardedBy: grant, wantsPrevious: true)
    return try await conditionalWrite {
      try await cluster.update(path(key).bytes, .append([]), options)
    }?.previous
  }

  /// Reserves `cost` on the timeline that `key` stores, staying at most `limit` ahead of now.
  ///
  /// - Returns: `nil` on success, or the time until the reservation would fit.
  package func reserve(
    _ cost: Duration,
    within limit: Duration,
    on key: Key
  ) async throws
    -> Duration?
  {
    func microseconds(_ duration: Duration) -> Int64 { Int64(duration.wholeNanoseconds / 1000) }
    let change = Update.Change.reserve(cost: microseconds(cost), limit: microseconds(limit))
    // Once its reservations have passed, the key is equivalent to a missing one.
    let expiration: Expiration =
      limit > .seconds(365 * 86_400) ? .unbounded : .time(max(limit, .milliseconds(100)))
    do {
      _ = try await cluster.update(path(key).bytes, change, PutOptions(expiration: expiration))
      return nil
    } catch let error as RoostError where error.code == .conditionFailed {
      return .microseconds(error.detail)
    }
  }

  /// Returns the number of keys in a range and the revision at which they were counted.
  package func countWithRevision(_ keys: Keys) async throws -> (Int, StoreRevision) {
    var query = PageQuery()
    query.countOnly = true
    let page = try await cluster.page(keys.within(prefix), query)
    return (page.count, page.revision)
  }

  /// Returns the entries in a range, with their full keys, and the revision of the read.
  package func listWithRevision(_ keys: Keys) async throws -> KeyPage {
    try await cluster.list(keys.within(prefix))
  }
}
