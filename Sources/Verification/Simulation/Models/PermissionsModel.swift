import RoostBase
import RoostClientCore
import RoostWire

/// A reference model of access control with a single guest user whose rules change over time.
///
/// It observes the same log as the state machine, but shares none of its lookup tables or sorted
/// prefixes.
struct PermissionsModel {
  /// An interval during which one set of guest rules applied.
  struct Period {
    let rules: [UserRule]
    let start: UInt64
    /// The time and revision at which the rules were replaced, or `nil` if they still apply.
    var end: (time: UInt64, revision: Revision)?
  }

  static let adminToken = Array("admins-token".utf8)
  static let guestToken = Array("guests-token".utf8)
  private static let guestCredential = Credential(token: guestToken.span)
  private static let admin = Array("admin".utf8)
  private static let guest = Array("guest".utf8)

  /// The changes that create the users and enable authentication before the workload starts.
  private static let setup: [UserChange] = [
    .set(admin, [.admin]),
    .addToken(user: admin, label: [49], ttl: 0, Credential(token: adminToken.span)),
    .set(guest, [.write([]), .lock([])]),
    .addToken(user: guest, label: [49], ttl: 0, guestCredential),
    .setAuthEnabled(true, initialAdmin: Credential(token: adminToken.span)),
  ]

  private var setupCount = 0
  private(set) var periods: [Period] = []

  /// The next setup command, or `nil` once authentication is enabled.
  var nextSetupStep: Command? {
    setupCount < Self.setup.count ? .user(Self.setup[setupCount]) : nil
  }

  /// Returns whether a credential belongs to a user that isn't an admin, with authentication on.
  func isRestricted(_ credential: Credential) -> Bool {
    nextSetupStep == nil && credential == Self.guestCredential
  }

  /// Discards the rules that no longer apply, because a restored cluster never had them.
  mutating func discardPastPeriods() { periods = Array(periods.suffix(1)) }

  /// Returns a command that gives the guest a second token, which no client uses.
  static func addTemporaryToken(ttl: UInt64) -> Command {
    let token = Array("temporary-token".utf8)
    return .user(.addToken(user: guest, label: [50], ttl: ttl, Credential(token: token.span)))
  }

  /// Returns a command that gives the guest random rules, which may equal the current ones.
  static func randomRuleChange(_ random: inout SplitMix64) -> Command {
    let prefixes = ["", "k", "k1", "a", "e", "n0", "d"].map { Array($0.utf8) }
    let locks = ["", "lock ", "lock 1", "pool"].map { Array($0.utf8) }
    var rules: [UserRule] = random.chance(1, in: 4) ? [.monitor, .machine] : []
    for _ in 0..<random.below(4) {
      let prefix = prefixes[Int(random.below(UInt64(prefixes.count)))]
      rules.append(random.chance(1, in: 2) ? .read(prefix) : .write(prefix))
    }
    if random.chance(2, in: 3) { rules.append(.lock(locks[Int(random.below(4))])) }
    return .user(.set(guest, rules))
  }

  // MARK: Committed requests

  /// Records a committed request, returning a violation if its reply contradicts the guest's rules.
  mutating func observe(
    _ command: Command,
    _ reply: Reply,
    of credential: Credential,
    after revision: Revision,
    at time: UInt64
  ) -> String? {
    if case .user(let change) = command, reply.code == nil {
      if setupCount < Self.setup.count, change == Self.setup[setupCount] { setupCount += 1 }
      if case .set(Self.guest, let rules) = change {
        if let last = periods.indices.last { periods[last].end = (time, revision) }
        periods.append(Period(rules: rules, start: time))
      }
      return nil
    }
    guard isRestricted(credential), let isAllowed = periods.last?.allows(command) else {
      return nil
    }
    let isDenied = reply.code == .permissionDenied
    guard isAllowed == isDenied else { return nil }
    return
      "guest command \(command) returned \(reply.traceDescription) despite rules \(currentRules)"
  }

  private var currentRules: String { "\(periods.last?.rules.map(\.description) ?? [])" }

  // MARK: Guest reads and watches

  /// Returns whether the decision to allow or deny a read was correct.
  ///
  /// The decision must match the guest's rules at some point between `start` and `end`.
  func isValidReadOutcome(
    _ range: KeyRange,
    isDenied: Bool,
    from start: UInt64,
    to end: UInt64
  ) -> Bool {
    guard let first = periods.first, nextSetupStep == nil, start >= first.start else { return true }
    return periods.contains { period in
      period.start <= end && period.end?.time ?? .max >= start && period.canRead(range) != isDenied
    }
  }

  /// Returns whether the guest had permission to read `range` at or after `revision`.
  func hadReadPermission(for range: KeyRange, since revision: Revision) -> Bool {
    periods.isEmpty
      || periods.contains { $0.end?.revision ?? revision >= revision && $0.canRead(range) }
  }
}

extension PermissionsModel.Period {
  /// Returns whether the rules allow a command, or `nil` if the model doesn't cover it.
  fileprivate func allows(_ command: Command) -> Bool? {
    switch command {
    case .operation(.put(let put)): put.options.needsOnlyKeyPermission ? canWrite(put.key) : nil
    case .operation(.delete(let delete)):
      delete.options.needsOnlyKeyPermission ? canWrite(delete.key) : nil
    case .operation(.update(let update)):
      update.options.needsOnlyKeyPermission ? canWrite(update.key) : nil
    case .operation(.deleteRange(let delete)):
      rules.contains { $0.writePrefix.map { delete.range.isWithin($0) } ?? false }
    case .operation(.enqueue(let enqueue)): enqueue.fence == nil ? canWrite(enqueue.prefix) : nil
    case .acquire(let acquire):
      acquire.targets.allSatisfy {
        canLock($0.name) && ($0.mode != .claim || canRead(KeyRange(prefix: $0.name)))
      }
    case .machine: rules.contains(.machine)
    case .machineTransaction: rules.contains(.machine) ? nil : false
    case .compact: rules.contains(.write([]))
    case .user: false
    default: nil
    }
  }

  private func canWrite(_ key: [UInt8]) -> Bool {
    rules.contains { $0.writePrefix.map { key.starts(with: $0) } ?? false }
  }

  private func canLock(_ name: [UInt8]) -> Bool {
    rules.contains { if case .lock(let prefix) = $0 { name.starts(with: prefix) } else { false } }
  }

  fileprivate func canRead(_ range: KeyRange) -> Bool {
    rules.contains { rule in
      if case .read(let prefix) = rule { return range.isWithin(prefix) }
      return rule.writePrefix.map { range.isWithin($0) } ?? false
    }
  }
}

extension UserRule {
  fileprivate var writePrefix: [UInt8]? {
    if case .write(let prefix) = self { prefix } else { nil }
  }
}

extension WriteOptions {
  /// Whether the write requires only permission for its key.
  fileprivate var needsOnlyKeyPermission: Bool {
    if case .lease = lifetime { false } else { fence == nil }
  }
}

extension KeyRange {
  /// Returns whether every key in the range starts with `prefix`.
  fileprivate func isWithin(_ prefix: [UInt8]) -> Bool {
    guard !prefix.isEmpty else { return true }
    guard start.starts(with: prefix), let end, let prefixEnd = KeyRange(prefix: prefix).end else {
      return false
    }
    return !prefixEnd.lexicographicallyPrecedes(end)
  }
}

extension Reply {
  var code: ErrorCode? { if case .failure(let failure) = self { failure.code } else { nil } }
}

/// Access control support, in which the last client is the guest and all others are admins.
extension SimulatedCluster {
  func isGuest(_ client: SimulatedClient) -> Bool {
    plan.hasUsers && client.index == plan.clients.count - 1
  }

  /// Authenticates a client if the plan has users.
  func logIn(_ client: SimulatedClient) {
    guard plan.hasUsers else { return }
    let token = isGuest(client) ? PermissionsModel.guestToken : PermissionsModel.adminToken
    client.machine.authenticate(token, into: &client.effects)
  }

  /// Whether the workload can start because authentication is either set up or unused.
  var isAuthSetupComplete: Bool { !plan.hasUsers || checker.permissions.nextSetupStep == nil }

  /// Returns the next call that manages users or settings, or `nil` if none is due.
  func operatorCall(_ client: SimulatedClient) -> CallKind? {
    guard client.index == 0 else { return nil }
    if plan.hasUsers, let command = checker.permissions.nextSetupStep { return .command(command) }
    if plan.lifecycle.changesSettings, !faults.isHealed, client.random.chance(1, in: 15) {
      return .command(QuotaModel.randomSettingChange(&client.random))
    }
    guard plan.hasUsers, client.random.chance(1, in: 15) else { return nil }
    return .command(PermissionsModel.randomRuleChange(&client.random))
  }

  /// Checks that each guest read was allowed or denied according to the guest's rules.
  func checkGuest() {
    guard plan.hasUsers else { return }
    for call in history where call.client == clients.count - 1 {
      let range: KeyRange
      switch call.kind {
      case .query(.linearizable, .get(let get)):
        range = KeyRange(from: get.key, to: get.key + [0])
      case .query(.linearizable, .range(let query)): range = query.range
      default: continue
      }
      guard let reply = call.reply, let end = call.endedAt else { continue }
      let isDenied = reply.code == .permissionDenied
      hit(isDenied ? .guestDenied : .guestServed)
      guard
        !checker.permissions.isValidReadOutcome(
          range,
          isDenied: isDenied,
          from: call.startedAt,
          to: end
        )
      else { continue }
      reportViolation("access control", "\(call) contradicts the guest's rules")
    }
  }
}
