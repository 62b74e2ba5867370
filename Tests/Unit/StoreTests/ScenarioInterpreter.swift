import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport

/// Runs scenario directives against a replicated state, using one log entry per request.
///
/// - `open a 10s` opens a session named `a`.
/// - `a put key value [OPTIONS]` sends the session's next request. `a#3 …` retries its third.
/// - `once x 30s put key value` sends a one-shot request. An uppercase ID is standalone.
/// - `wait 5s` advances cluster time and applies an empty entry.
/// - `read get key` runs a query.
/// - `reset cleanup=4` starts again with an empty state and the given limits.
/// - `auth on` enables auth, `user anna write lock:a/` adds a user, and `as anna …` acts as one.
/// - `open-node n 10s` opens a session that a node owns.
/// - `repeat 3 …` runs a directive with `$` as 1, 2, and 3, and prints only the last output.
/// - `quietly …` runs a directive without printing its output.
/// - `tables` prints the sizes of the tables and indexes that aren't empty.
///
/// Options: `prev`, `ttl=5s`, `lease=L`, `keep`, `if=absent|present|vN|rN`, `guard=LOCK:TOKEN`,
/// `ack=N`, `fingerprint=N`, `@REVISION`.
final class ScenarioInterpreter {
  private var driver = Driver()
  private var sessions: [String: (id: SessionID, next: UInt64)] = [:]
  private var leases: [String: UInt64] = [:]
  private var credential = Credential.none

  /// Runs a directive, and checks that the derived state equals what a snapshot would rebuild.
  func execute(_ directive: String) -> [String] {
    let output = run(directive)
    let reloaded = try? ReplicatedState(chunks: driver.state.snapshotChunks())
    let isConsistent = reloaded?.tableSizes == driver.state.tableSizes
    precondition(isConsistent && driver.state.hasAccurateQuotas, "inconsistent after \(directive)")
    return output
  }

  private func run(_ directive: String) -> [String] {
    var arguments = directive.split(separator: " ").map(String.init)
    let keyword = arguments.removeFirst()
    do {
      switch keyword {
      case "wait":
        driver.time += Self.nanoseconds(arguments[0])
        _ = try driver.apply([UInt8]())
        return formatEvents()
      case "open", "open-node": return try openSession(arguments, isNodeOwned: keyword != "open")
      case "reset": return reset(Directive(directive))
      case "auth", "user", "remove-user": return try changeUsers(keyword, arguments)
      case "as":
        credential =
          arguments[0] == "admin" ? .admin : Credential(commonName: Array(arguments[0].utf8).span)
        defer { credential = .none }
        return run(arguments.dropFirst().joined(separator: " "))
      case "repeat":
        let template = arguments.dropFirst().joined(separator: " ").split(
          separator: "$",
          omittingEmptySubsequences: false
        )
        return (1...(Int(arguments[0]) ?? 1)).map { run(template.joined(separator: "\($0)")) }.last
          ?? []
      case "quietly":
        _ = run(arguments.joined(separator: " "))
        return []
      case "tables": return [driver.state.tableSizes]
      case "once": return try sendOneShot(arguments)
      case "read": return [try format(driver.read(query(arguments), as: credential))]
      case "restore":
        let limits = driver.state.limits
        driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
        driver.state.limits = limits
        return ["restored from snapshot"]
      case "new-epoch":
        driver.state = driver.state.restoredInNewEpoch()
        driver.time = driver.state.time.rawValue
        let status = driver.state.status
        return ["revision \(status.revision), readable from \(status.oldestRevision)"]
      case "due":
        guard let deadline = driver.state.nextDeadline else { return ["no pending deadline"] }
        return ["in \((max(deadline.rawValue, driver.time) - driver.time) / 1_000_000) ms"]
      default: return try sendRequest(keyword, arguments)
      }
    } catch {
      return ["invalid directive: \(error)"]
    }
  }

  private func reset(_ line: Directive) -> [String] {
    var limits = StateLimits()
    let names: [String: WritableKeyPath<StateLimits, Int>] = [
      "cleanup": \.cleanupSteps, "sessions": \.sessions, "bindings": \.bindings,
      "locks": \.lockRequests, "reply-bytes": \.storedReplyBytes,
      "total-reply-bytes": \.totalStoredReplyBytes, "scan": \.scanKeys,
    ]
    for (name, limit) in names { if let value = line[name] { limits[keyPath: limit] = Int(value) } }
    limits.requestWindow = line["window"] ?? limits.requestWindow
    driver = Driver(limits: limits)
    sessions = [:]
    leases = [:]
    return []
  }

  // MARK: Requests

  private func changeUsers(_ keyword: String, _ arguments: [String]) throws -> [String] {
    let name = Array(arguments[0].utf8)
    let rules = arguments.dropFirst().compactMap {
      UserRule($0.split(separator: ":").joined(separator: " "))
    }
    let change: UserChange =
      switch keyword {
      case "auth": .setAuthEnabled(arguments[0] == "on", initialAdmin: .admin)
      case "user": .set(name, rules)
      default: .remove(name)
      }
    let reply = try driver.applyOneShot(.user(change), as: .owner)
    return reply.code == nil ? [] : [format(reply)]
  }

  private func openSession(_ arguments: [String], isNodeOwned: Bool) throws -> [String] {
    let id = OneShotID(high: 1, low: driver.state.appliedIndex.rawValue)
    let identity: RequestIdentity =
      isNodeOwned
      ? .session(SessionID(1), .zero, firstIncomplete: .zero)
      : .oneShot(id, expiry: ClusterTime(driver.time + 1))
    let ttl = Self.nanoseconds(arguments[1]) / 1_000_000
    let reply = try driver.apply(
      identity,
      .openSession(OpenSession(ttl: ttl, label: Array(arguments[0].utf8))),
      as: credential
    )
    if case .sessionOpened(let result) = reply { sessions[arguments[0]] = (result.session, 1) }
    return [format(reply)] + formatEvents()
  }

  private func sendOneShot(_ arguments: [String]) throws -> [String] {
    let fingerprint = Directive(arguments.joined(separator: " "))["fingerprint"] ?? 0
    var id = OneShotID(high: 2, low: UInt64(arguments[0].utf8.last ?? 0), fingerprint: fingerprint)
    if arguments[0] == arguments[0].uppercased() { id = id.standalone }
    let expiry = ClusterTime(1_000_000_000 + Self.nanoseconds(arguments[1]))
    let reply = try driver.apply(
      .oneShot(id, expiry: expiry),
      command(arguments.dropFirst(2).filter { !$0.hasPrefix("fingerprint=") }),
      as: credential
    )
    return [format(reply)] + formatEvents()
  }

  private func sendRequest(_ sender: String, _ arguments: [String]) throws -> [String] {
    let parts = sender.split(separator: "#").map(String.init)
    guard var session = sessions[parts[0]] else { return ["unknown session \(sender)"] }
    let explicitSequence = parts.count > 1 ? UInt64(parts[1]) : nil
    let sequence = explicitSequence ?? session.next
    if explicitSequence == nil { session.next += 1 }
    sessions[parts[0]] = session
    let acked = arguments.first { $0.hasPrefix("ack=") }.flatMap { UInt64($0.dropFirst(4)) } ?? 1
    let command = try command(arguments.filter { !$0.hasPrefix("ack=") })
    let reply = try driver.apply(
      .session(
        session.id,
        SequenceNumber(sequence),
        firstIncomplete: SequenceNumber(min(acked, sequence))
      ),
      command,
      as: credential
    )
    if case .leaseGranted(let id, _) = reply, arguments.count > 1 { leases[arguments[1]] = id }
    return [format(reply)] + formatEvents()
  }

  // MARK: Commands

  private struct ParseError: Error { let arguments: [String] }

  private func command(_ arguments: [String]) throws -> Command {
    guard let verb = arguments.first else { throw ParseError(arguments: arguments) }
    let operands = Array(arguments.dropFirst())
    func bytes(_ index: Int) -> [UInt8] {
      index < operands.count ? Array(operands[index].utf8) : []
    }
    func number(_ index: Int) -> UInt64 {
      index < operands.count ? UInt64(operands[index]) ?? 0 : 0
    }
    switch verb {
    case "put", "delete", "delete-range", "add", "min", "max", "append", "get", "range", "enqueue",
      "unlock":
      return .operation(try operation(arguments))
    case "if": return .operation(try transaction(operands))
    case "keep-alive":
      return operands.isEmpty ? .keepAlive : .keepAliveWithGrants(operands.indices.map(number))
    case "close": return .closeSession
    case "outcome":
      let session = sessions[operands[0]]?.id ?? .zero
      return .outcome(Outcome(session: session, sequence: SequenceNumber(number(1))))
    case "grant": return .grantLease(ttl: Self.nanoseconds(operands[1]) / 1_000_000)
    case "renew": return .renewLeases(operands.map { leases[$0] ?? 0 })
    case "revoke": return .revokeLease(leases[operands[0]] ?? 0)
    case "acquire": return .acquire(try acquire(operands))
    case "release": return .release(Release(token: number(1), name: bytes(0)))
    case "release-all": return .release(Release(token: number(0)))
    case "renew-grant": return .renewGrant(Fence(lock: bytes(0), token: number(1)))
    case "release-grant": return .releaseGrant(Fence(lock: bytes(0), token: number(1)))
    case "cancel": return .cancelAcquire(SequenceNumber(number(0)))
    case "force": return .forceRelease(bytes(0), newestToken: operands.count > 1 ? number(1) : .max)
    case "bind": return .bindPrefix(BindPrefix(prefix: bytes(0), lock: bytes(1)))
    case "unbind": return .unbindPrefix(bytes(0))
    case "compact": return .compact(Revision(number(0)))
    default: throw ParseError(arguments: arguments)
    }
  }

  private func operation(_ arguments: [String]) throws -> Operation {
    let positional = arguments.filter { !Self.isOption($0) }
    let options = options(arguments)
    func bytes(_ index: Int) -> [UInt8] {
      index < positional.count ? Array(positional[index].utf8) : []
    }
    let number = positional.count > 2 ? Int64(positional[2]) ?? 0 : 0
    switch positional[0] {
    case "put": return .put(Put(key: bytes(1), value: bytes(2), options: options))
    case "delete": return .delete(Delete(key: bytes(1), options: options))
    case "delete-range":
      let limit = positional.count > 2 ? UInt32(positional[2]) : nil
      return .deleteRange(
        DeleteRange(
          Self.range(positional[1]),
          wantsPrevious: options.wantsPrevious,
          fence: options.fence,
          limit: limit
        )
      )
    case "add": return .update(Update(key: bytes(1), .add(number), options: options))
    case "min": return .update(Update(key: bytes(1), .min(number), options: options))
    case "max": return .update(Update(key: bytes(1), .max(number), options: options))
    case "append": return .update(Update(key: bytes(1), .append(bytes(2)), options: options))
    case "enqueue":
      let delay = positional.count > 3 ? Self.nanoseconds(positional[3]) / 1_000_000 : 0
      return .enqueue(Enqueue(prefix: bytes(1), suffix: bytes(2), value: [], delay: delay))
    case "unlock": return .unlock(Fence(lock: bytes(1), token: UInt64(number)))
    case "get": return .get(Get(key: bytes(1), revision: Self.revision(arguments)))
    case "range":
      var query = RangeQuery(Self.range(positional[1]))
      query.revision = Self.revision(arguments)
      query.limit = positional.count > 2 ? UInt32(positional[2]) ?? 0 : 0
      query.isReverse = arguments.contains("reverse")
      query.keysOnly = arguments.contains("keys")
      query.countOnly = arguments.contains("count")
      return .range(query)
    default: throw ParseError(arguments: arguments)
    }
  }

  /// Parses a transaction.
  ///
  /// The syntax is `if COMPARE & COMPARE then OPERATION ; OPERATION else OPERATION`, where
  /// `COMPARE` is `key=value` or `!key`.
  private func transaction(_ arguments: [String]) throws -> Operation {
    let parts = arguments.split(separator: "then", omittingEmptySubsequences: false)
    let branches = parts[1].split(separator: "else", omittingEmptySubsequences: false)
    let compares = parts[0].filter { $0 != "&" }.map { argument -> Compare in
      if argument.hasPrefix("!") {
        return Compare(.exists(key: Array(argument.dropFirst().utf8), false))
      }
      let pair = argument.split(separator: "=", omittingEmptySubsequences: false)
      return Compare(.value(key: Array(pair[0].utf8), Array(pair[1].utf8)))
    }
    func operations(_ arguments: ArraySlice<String>) throws -> [Operation] {
      try arguments.split(separator: ";").map { try operation(Array($0)) }
    }
    return .transaction(
      TransactionOperation(
        compares: compares,
        then: try operations(branches[0]),
        otherwise: branches.count > 1 ? try operations(branches[1]) : []
      )
    )
  }

  private func acquire(_ arguments: [String]) throws -> Acquire {
    var targets: [Acquire.Target] = []
    var owner = UInt64(0)
    var parent = UInt64(0)
    var wait = UInt64.max
    var delay = UInt64(0)
    for argument in arguments {
      let pair = argument.split(separator: "=").map(String.init)
      switch pair[0] {
      case "wait": wait = Self.nanoseconds(pair[1]) / 1_000_000
      case "delay": delay = Self.nanoseconds(pair[1]) / 1_000_000
      case "owner": owner = UInt64(pair[1]) ?? 0
      case "dedicated": break
      case "parent": parent = UInt64(pair[1]) ?? 0
      default:
        let components = argument.split(separator: ":").map(String.init)
        var mode = Acquire.Mode.exclusive
        if components.count == 2, ["shared", "claim"].contains(components[1]) {
          mode = components[1] == "shared" ? .shared : .claim
        } else if components.count == 2 {
          let permits = components[1].split(separator: "/").compactMap { UInt32($0) }
          mode = .permits(permits[0], of: permits[1])
        }
        targets.append(Acquire.Target(Array(components[0].utf8), mode))
      }
    }
    var request = Acquire(targets, owner: owner, parent: parent, wait: wait, delay: delay)
    request.hasDedicatedSession = arguments.contains("dedicated")
    return request
  }

  private func query(_ arguments: [String]) throws -> Query {
    switch arguments[0] {
    case "lock": return .lock(Array(arguments[1].utf8), limit: 10)
    case "locks": return .locks(from: [], limit: 10)
    case "lease": return .lease(leases[arguments[1]] ?? 0, limit: 10)
    default:
      switch try operation(arguments) {
      case .get(let get): return .get(get)
      case .range(let range): return .range(range)
      default: throw ParseError(arguments: arguments)
      }
    }
  }

  // MARK: Argument parsing

  private static func isOption(_ argument: String) -> Bool {
    ["prev", "keep", "reverse", "keys", "count"].contains(argument) || argument.hasPrefix("@")
      || ["ttl=", "lease=", "if=", "guard="].contains { argument.hasPrefix($0) }
  }

  private func options(_ arguments: [String]) -> WriteOptions {
    var options = WriteOptions()
    for argument in arguments {
      let pair = argument.split(separator: "=").map(String.init)
      switch pair[0] {
      case "prev": options.wantsPrevious = true
      case "keep": options.lifetime = .keepExisting
      case "ttl": options.lifetime = .milliseconds(Self.nanoseconds(pair[1]) / 1_000_000)
      case "lease":
        options.lifetime = .lease(leases[pair[1]] ?? sessions[pair[1]]?.id.rawValue ?? 0)
      case "guard":
        let components = pair[1].split(separator: ":").map(String.init)
        options.fence = Fence(lock: Array(components[0].utf8), token: UInt64(components[1]) ?? 0)
      case "if" where pair[1] == "absent": options.condition = .absent
      case "if" where pair[1] == "present": options.condition = .present
      case "if" where pair[1].hasPrefix("v"):
        options.condition = .version(UInt64(pair[1].dropFirst()) ?? 0)
      case "if": options.condition = .modified(Revision(UInt64(pair[1].dropFirst()) ?? 0))
      default: break
      }
    }
    return options
  }

  private static func revision(_ arguments: [String]) -> Revision {
    Revision(arguments.first { $0.hasPrefix("@") }.flatMap { UInt64($0.dropFirst()) } ?? 0)
  }

  private static func range(_ argument: String) -> KeyRange {
    if argument == "*" { return .all }
    if argument.hasSuffix("*") { return KeyRange(prefix: Array(argument.dropLast().utf8)) }
    let bounds = argument.split(separator: ".", omittingEmptySubsequences: false)
    return KeyRange(from: Array(bounds[0].utf8), to: bounds.last.map { Array($0.utf8) })
  }

  private static func nanoseconds(_ argument: String) -> UInt64 {
    if argument.hasSuffix("ns") { return UInt64(argument.dropLast(2)) ?? 0 }
    if argument.hasSuffix("ms") { return (UInt64(argument.dropLast(2)) ?? 0) * 1_000_000 }
    return (UInt64(argument.dropLast()) ?? 0) * 1_000_000_000
  }

  // MARK: Formatting

  private func name(_ session: SessionID) -> String {
    sessions.filter { $0.value.id == session }.keys.sorted().first ?? "unknown"
  }

  private func formatEvents() -> [String] {
    driver.output.events.map { pushedEvent in
      let bytes = Array(driver.output.eventBytes[pushedEvent.bytes])
      guard let event = try? Event(decodingAll: bytes) else { return "malformed event" }
      let recipient = "-> \(name(pushedEvent.session))#\(pushedEvent.sequence)"
      switch event {
      case .lockResolved(_, let reply): return "\(recipient): \(format(reply))"
      case .lockLost(let token, let lock):
        return "\(recipient): lost \(Self.text(lock)), token \(token)"
      case .watch: return "\(recipient): watch event"
      }
    }
  }

  private static func text(_ bytes: [UInt8]) -> String { String(decoding: bytes, as: UTF8.self) }

  private func format(_ reply: Reply) -> String {
    switch reply {
    case .failure(let failure): return format(failure)
    case .done: return "done"
    case .written(let result):
      let number = result.number.map { ", now \($0)" } ?? ""
      let previous = result.previous.map { ", was \(format($0))" } ?? ""
      return "revision \(result.revision), version \(result.version)\(number)\(previous)"
    case .deleted(let result):
      let previous = result.previous.map { ", was \(format($0))" }.joined()
      let more = result.hasMore ? ", more remaining" : ""
      return "revision \(result.revision), removed \(result.count)\(more)\(previous)"
    case .value(let revision, let entry):
      return "at \(revision): \(entry.map(format) ?? "not found")"
    case .page(let page):
      let entries = page.entries.map { " \(format($0))" }.joined(separator: ";")
      let next = page.next.map { ", next \(Self.text($0.filter { $0 > 0 }))" } ?? ""
      return "at \(page.revision): \(page.count)\(next)\(entries.isEmpty ? "" : ":")\(entries)"
    case .transaction(let transaction):
      let results = transaction.results.map { " [\(format($0))]" }.joined()
      return
        "revision \(transaction.revision), \(transaction.succeeded ? "then" : "else"):\(results)"
    case .sessionOpened(let result): return "session \(name(result.session)), \(result.ttl) ms"
    case .leaseGranted(_, let ttl): return "lease of \(ttl) ms"
    case .renewed(let results):
      return results.map { $0 ? "alive" : "expired" }.joined(separator: " ")
    case .grants(let statuses): return statuses.map { "\($0)" }.joined(separator: " ")
    case .lock(.waiting(let ahead)): return "waiting, \(ahead) ahead"
    case .lock(.granted(let token)): return "granted, token \(token)"
    case .lock(.claimed(let token, let key)):
      return "claimed \(String(decoding: key, as: UTF8.self)), token \(token)"
    case .released: return "released"
    case .outcome(.executed(let reply)): return "executed: \(format(reply))"
    case .outcome(let outcome): return "\(outcome)"
    case .watching(let start): return "watching from revision \(start)"
    case .boundedRead(let age, let reply): return "\(age) ns old: \(format(reply))"
    case .deferred(let reply): return "deferred: \(format(reply.summary))"
    case .machine(let reply): return "machine reply: \(reply)"
    case .inspection(let inspection): return format(inspection)
    }
  }

  private func format(_ failure: Failure) -> String {
    guard failure.code != .deadlock else { return "deadlock: \(formatCycle(failure.bytes))" }
    let detail = failure.detail == 0 ? "" : " (\(failure.detail))"
    let bytes = failure.bytes.isEmpty ? "" : ": \(Self.text(failure.bytes))"
    return "rejected, \(failure.code)\(detail)\(bytes)"
  }

  private func formatCycle(_ bytes: [UInt8]) -> String {
    var input = bytes.span
    var edges: [String] = []
    while !input.isEmpty {
      guard let lock = try? input.readLockName(), let holder = try? SessionID(decoding: &input)
      else { break }
      edges.append("\(Self.text(lock)) is held by \(name(holder))")
    }
    return edges.joined(separator: ", ")
  }

  private func format(_ entry: KeyValue) -> String {
    let lifetime = entry.lease == 0 ? "" : " ~"
    return "\(Self.text(entry.key))=\(Self.text(entry.value)) "
      + "(c\(entry.created) m\(entry.modified) v\(entry.version)\(lifetime))"
  }

  private func format(_ inspection: Inspection) -> String {
    switch inspection {
    case .lock(let lock):
      let holders = lock.holders.map { " \(Self.text($0.label)) token \($0.token) \($0.age) ms" }
      let waiters = lock.waiters.map { " \(Self.text($0.label)) \($0.age) ms" }
      return "held by\(holders.joined(separator: ",")); awaited by\(waiters.joined(separator: ","))"
        + (lock.remainingLockDelay > 0 ? "; lock delay \(lock.remainingLockDelay) ms" : "")
    case .locks(let locks):
      return locks.isEmpty
        ? "no locks"
        : locks.map { "\(Self.text($0.name)) \($0.holders)+\($0.waiters)" }
          .joined(separator: ", ")
    case .lease(let lease, let keys):
      return "\(lease.remaining) of \(lease.ttl) ms, keys: "
        + keys.map(Self.text).joined(separator: " ")
    default: return "\(inspection)"
    }
  }
}

extension ReplicatedState {
  /// The sizes of the session and lock tables, and of the indexes and totals derived from them.
  fileprivate var tableSizes: String {
    let sizes = [
      ("sessions", sessions.count), ("node sessions", quotas.nodeSessionCount),
      ("reply bytes", storedReplyBytes), ("one-shots", replyCache.count), ("timers", timers.count),
      ("locks", locks.records.count), ("names", locks.names.count),
      ("requests", locks.requests.count), ("entries", locks.entries.count),
      ("grants", locks.grants.count),
      ("indexed", locks.requestIndex.count), ("waiting", locks.waiterIndex.count),
      ("claiming", locks.claimWaiterCount), ("nested", locks.childIndex.count),
      ("in sessions", sessions.sum { Int($0.lockRequestCount) }),
      ("multi-lock waiters", locks.records.sum { $0.multiLockWaiters }),
    ].filter { $0.1 != 0 }
    return sizes.isEmpty ? "empty" : sizes.map { "\($0.0) \($0.1)" }.joined(separator: ", ")
  }
}

extension SlotTable {
  fileprivate func sum(_ value: (Element) -> Int) -> Int {
    (0..<slotCount).reduce(0) { $0 + (self[UInt32($1)].map(value) ?? 0) }
  }
}
