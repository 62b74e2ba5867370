import RoostWire
import Synchronization

/// The keys that live as long as this client's grants.
///
/// The cluster attaches them to the client's session, which ends them if the client dies. A grant that is given back earlier takes
/// them along: they are removed first, if nobody has written them anew meanwhile.
final class GrantKeys: Sendable {
  /// Keys with the revision that wrote each; 0 as long as that is not known.
  private typealias Written = [[UInt8]: UInt64]

  private let grants = Mutex<[UInt64: Written]>([:])

  /// Runs a write, and notes the key if its life is a grant's.
  func trackWrite(
    _ expiration: Expiration,
    _ key: [UInt8],
    _ write: () async throws -> Reply,
    revision: (Reply) -> UInt64?
  ) async throws -> Reply {
    guard case .grant(let grant) = expiration else {
      let reply = try await write()
      // What this client wrote anew belongs to no grant any more.
      untrack(key)
      return reply
    }
    let token = grant.token
    let old = grants.withLock { $0[token, default: [:]].updateValue(0, forKey: key) }
    do {
      let reply = try await write()
      grants.withLock { $0[token]?[key] = revision(reply) ?? 0 }
      return reply
    } catch let error as ClientError where !error.mayHaveHappened {
      grants.withLock { $0[token]?[key] = old }
      throw error
    }
  }

  /// Notes that a key is about to be written with the life of a grant.
  func track(_ key: [UInt8], of grant: Grant) {
    grants.withLock { $0[grant.token, default: [:]][key] = 0 }
  }

  /// Notes that a key was written anew with another life.
  func untrack(_ key: [UInt8]) {
    grants.withLock { grants in
      for token in grants.keys { grants[token]?.removeValue(forKey: key) }
    }
  }

  /// Takes the keys of a grant, as transactions that remove them.
  func takeRemovals(of grant: Grant) -> [RoostWire.TransactionOperation] {
    guard let session = grant.session,
      let written = grants.withLock({ $0.removeValue(forKey: grant.token) })
    else { return [] }
    let removals = written.map { key, revision in
      var compares = [Compare(.lease(key: key, session))]
      if revision > 0 { compares.append(Compare(.modified(key: key, revision))) }
      let delete = Operation.delete(Delete(key: key))
      return Operation.transaction(
        RoostWire.TransactionOperation(compares: compares, then: [delete])
      )
    }
    // A transaction has at most 4096 steps, and each key takes up to four.
    return stride(from: 0, to: removals.count, by: 1000).map { start in
      RoostWire.TransactionOperation(
        then: Array(removals[start..<min(start + 1000, removals.count)])
      )
    }
  }
}
