import RoostBase
import RoostStore
import RoostWire

/// Compares a restored state with the model of the old cluster at the same log position.
struct RestoreChecker {
  let model: ClusterChecker
  let restored: ReplicatedState

  /// Returns the first difference from the model, or `nil` if there is none.
  ///
  /// `lastRevision` is the highest revision that the old cluster ever issued.
  func check(lastRevision: Revision) -> String? {
    guard restored.revision > lastRevision else {
      return "revision \(restored.revision) is not above the old cluster's \(lastRevision)"
    }
    guard restored.status.sessions == 0 else {
      return "\(restored.status.sessions) sessions survived the restore"
    }
    guard restored.time == model.oracle.time else {
      return "cluster time is \(restored.time), expected \(model.oracle.time)"
    }
    guard restored.level == model.oracle.level else {
      return "feature level is \(restored.level), expected \(model.oracle.level)"
    }
    let users = Query.users(after: [], limit: .max)
    guard restored.reply(to: users) == model.oracle.reply(to: users) else {
      return "the users or the auth setting changed"
    }
    guard restored.counters == model.oracle.counters else {
      return "application state is \(restored.counters), expected \(model.oracle.counters)"
    }
    return checkKeys() ?? checkLeases() ?? checkRetries()
  }

  /// The latest one-shot requests that a client may still retry.
  var retriableRequests: [[UInt8]] {
    model.oneShots.filter { $0.expiry >= restored.time }.suffix(32).map(\.request)
  }

  /// Returns a violation if the retry of a one-shot request doesn't get its original reply.
  private func checkRetries() -> String? {
    for request in retriableRequests {
      let actual = retry(request, on: restored)
      let expected = retry(request, on: model.oracle)
      // A backup omits the replies that contain values.
      guard actual != expected, actual != Failure(.alreadyAcknowledged).encoded() else { continue }
      return "a retry returned \(ClusterChecker.describe(actual)), "
        + "expected \(ClusterChecker.describe(expected))"
    }
    return nil
  }

  private func retry(_ request: [UInt8], on state: ReplicatedState) -> [UInt8] {
    var state = state
    var output = AppliedOutput()
    var payload = [UInt8]()
    payload.append(prefixed: request)
    state.apply(payload, at: model.commitIndex.next, time: state.time, into: &output)
    return [UInt8](output.replyBytes[output.replyRange(0)])
  }

  /// The old cluster's leases that hadn't expired or been revoked.
  var liveLeases: [LeaseInfo] { model.oracle.allLeases.filter { $0.remaining > 0 } }

  /// Returns a violation if a lease doesn't restart with its full TTL.
  private func checkLeases() -> String? {
    let restoredLeases = restored.allLeases
    for expected in liveLeases {
      guard let lease = restoredLeases.first(where: { $0.id == expected.id }) else {
        return "lease \(expected.id) is missing"
      }
      guard lease.ttl != expected.ttl || lease.remaining != expected.ttl else { continue }
      return "lease \(lease.id) has \(lease.remaining) ms left, expected \(expected.ttl) ms"
    }
    return nil
  }

  private func checkKeys() -> String? {
    let leases = Set(liveLeases.map(\.id))
    var remaining = Dictionary(uniqueKeysWithValues: restored.allEntries.map { ($0.key, $0) })
    for expected in model.record.entries(in: .all, at: model.oracle.revision) {
      guard let entry = remaining.removeValue(forKey: expected.key) else {
        guard expected.lease == 0 || leases.contains(expected.lease) else { continue }
        return "key \(text(expected.key)) is missing"
      }
      guard entry == expected else {
        return "key \(text(entry.key)) is \(entry), expected \(expected)"
      }
      guard model.locks.sessions[entry.lease] == nil else {
        return "key \(text(entry.key)) outlived its session"
      }
    }
    return remaining.keys.map(text).min().map { "key \($0) didn't exist in the old cluster" }
  }
}

extension ReplicatedState {
  /// Executes a query with full permissions.
  func reply(to query: Query) -> Reply? {
    let request = query.encoded()
    var output: [UInt8] = []
    read(request.span, by: .owner, into: &output)
    return try? Reply(decodingAll: output)
  }

  /// The live keys, in key order.
  var allEntries: [KeyValue] {
    var entries: [KeyValue] = []
    var start: [UInt8]? = []
    while let key = start,
      case .page(let page)? = reply(to: .range(RangeQuery(KeyRange(from: key, to: nil))))
    {
      entries += page.entries
      start = page.next
    }
    return entries
  }

  /// The leases, including those of keys with a TTL.
  var allLeases: [LeaseInfo] {
    var leases: [LeaseInfo] = []
    while case .inspection(.leases(let page))? = reply(
      to: .leases(after: leases.last?.id ?? 0, limit: .max)
    ), !page.isEmpty {
      leases += page
    }
    return leases
  }

  /// The counters of ``TallyMachine``, which are all absent if the state has no machine.
  var counters: [RegisterState] {
    (0..<TallyMachine.counterCount).map { index in
      guard
        case .observed(let state)? = reply(to: .machine(Array("\(index)".utf8)))?.registerOutcome
      else { return .absent }
      return state
    }
  }
}
