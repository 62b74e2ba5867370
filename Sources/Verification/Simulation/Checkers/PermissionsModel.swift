import RoostBase
import RoostClientCore
import RoostWire

/// Who may do what, said as plainly as it can be: one user, the guest, whose rules change.
///
/// It follows the log beside the state machine, and knows nothing of tables, places or sorted prefixes.
struct PermissionsModel {
  /// The guest's rules, from the entry that set them to the one that replaced them.
  struct Period {
    let rules: [UserRule]
    let from: UInt64
    /// When the next rules counted, and the newest revision then; nil: these are in force.
    var end: (time: UInt64, revision: Revision)?
  }

  static let adminToken = Array("admins-token".utf8)
  static let guestToken = Array("guests-token".utf8)
  private static let guestCredential = Credential(token: guestToken.span)
  private static let admin = Array("admin".utf8)
  private static let guest = Array("guest".utf8)

  /// What an operator does before anybody else comes.
  private static let setup: [UserChange] = [
    .set(admin, [.admin]),
    .addToken(user: admin, label: [49], ttl: 0, Credential(token: adminToken.span)),
    .set(guest, [.write([]), .lock([])]),
    .addToken(user: guest, label: [49], ttl: 0, guestCredential),
    .setAuthEnabled(true, first: Credential(token: adminToken.span)),
  ]

  private var setupCount = 0
  private(set) var periods: [Period] = []

  /// What the operator has to do next; nil: rights are checked.
  var nextSetupStep: Command? {
    setupCount < Self.setup.count ? .user(Self.setup[setupCount]) : nil
  }

  /// Other rules for the guest, or for a time the same again.
  static func draw(_ random: inout SplitMix64) -> Command {
    let prefixes = ["", "k", "k1", "a", "e", "n0", "d"].map { Array($0.utf8) }
    let locks = ["", "lock ", "lock 1", "pool"].map { Array($0.utf8) }
    var rules: [UserRule] = random.chance(1, in: 4) ? [.look] : []
    for _ in 0..<random.below(4) {
      let prefix = prefixes[Int(random.below(UInt64(prefixes.count)))]
      rules.append(random.chance(1, in: 2) ? .read(prefix) : .write(prefix))
    }
    if random.chance(2, in: 3) { rules.append(.lock(locks[Int(random.below(4))])) }
    return .user(.set(guest, rules))
  }

  // MARK: The log

  /// Takes in a request of the log and its reply; answers what is wrong about it.
  mutating func follow(
    _ command: Command,
    _ reply: Reply,
    of credential: Credential,
    after revision: Revision,
    at time: UInt64
  ) -> String? {
    if case .user(let change) = command, !reply.isFailure {
      if setupCount < Self.setup.count, change == Self.setup[setupCount] { setupCount += 1 }
      if case .set(Self.guest, let rules) = change {
        if let last = periods.indices.last { periods[last].end = (time, revision) }
        periods.append(Period(rules: rules, from: time))
      }
      return nil
    }
    guard nextSetupStep == nil, credential == Self.guestCredential,
      let isAllowed = periods.last?.allows(command)
    else { return nil }
    let isRefused = reply.code == .permissionDenied
    guard isAllowed == isRefused else { return nil }
    return
      "the guest's \(command) is answered \(reply.traceDescription), and its rules are \(currentRules)"
  }

  private var currentRules: String { "\(periods.last?.rules.map(\.description) ?? [])" }

  // MARK: What the guest was told

  /// Whether the guest may have been answered so while it asked for a range.
  func mayHaveRead(_ range: KeyRange, isRefused: Bool, from start: UInt64, to end: UInt64) -> Bool {
    guard let first = periods.first, nextSetupStep == nil, start >= first.from else { return true }
    return periods.contains { period in
      period.from <= end && period.end?.time ?? .max >= start && period.reads(range) != isRefused
    }
  }

  /// Whether the guest may have been told of a change in a range: it had the right once the change was made.
  func mayHaveSeen(_ range: KeyRange, at revision: Revision) -> Bool {
    periods.isEmpty
      || periods.contains { $0.end?.revision ?? revision >= revision && $0.reads(range) }
  }
}

extension PermissionsModel.Period {
  /// Whether the rules allow a command; nil: it is not one of the plain ones.
  fileprivate func allows(_ command: Command) -> Bool? {
    switch command {
    case .operation(.put(let put)): put.options.isPlain ? writes(put.key) : nil
    case .operation(.delete(let delete)): delete.options.isPlain ? writes(delete.key) : nil
    case .operation(.update(let update)): update.options.isPlain ? writes(update.key) : nil
    case .operation(.deleteRange(let delete)):
      rules.contains { $0.prefixOfWrites.map { delete.range.isWithin($0) } ?? false }
    case .acquire(let acquire): acquire.targets.allSatisfy { locks($0.name) }
    case .machine, .compact: rules.contains(.write([]))
    case .user: false
    default: nil
    }
  }

  private func writes(_ key: [UInt8]) -> Bool {
    rules.contains { $0.prefixOfWrites.map { key.starts(with: $0) } ?? false }
  }

  private func locks(_ name: [UInt8]) -> Bool {
    rules.contains { if case .lock(let prefix) = $0 { name.starts(with: prefix) } else { false } }
  }

  fileprivate func reads(_ range: KeyRange) -> Bool {
    rules.contains { rule in
      if case .read(let prefix) = rule { return range.isWithin(prefix) }
      return rule.prefixOfWrites.map { range.isWithin($0) } ?? false
    }
  }
}

extension UserRule {
  fileprivate var prefixOfWrites: [UInt8]? {
    if case .write(let prefix) = self { prefix } else { nil }
  }
}

extension WriteOptions {
  /// Whether it needs no right but that to the key.
  fileprivate var isPlain: Bool {
    if case .lease = lifetime { false } else { fence == nil }
  }
}

extension KeyRange {
  /// Whether every key in it begins so.
  fileprivate func isWithin(_ prefix: [UInt8]) -> Bool {
    guard !prefix.isEmpty else { return true }
    guard start.starts(with: prefix), let end, let last = KeyRange(prefix: prefix).end else {
      return false
    }
    return !last.lexicographicallyPrecedes(end)
  }
}

extension Reply {
  fileprivate var isFailure: Bool { code != nil }

  var code: ErrorCode? { if case .failure(let failure) = self { failure.code } else { nil } }
}

/// A cluster that checks rights: its clients are an admin's, but for the last one, who is the guest.
extension SimulatedCluster {
  func isGuest(_ client: SimulatedClient) -> Bool {
    plan.hasUsers && client.number == plan.clients.count - 1
  }

  /// Lets a client show who it is.
  func logIn(_ client: SimulatedClient) {
    guard plan.hasUsers else { return }
    let token = isGuest(client) ? PermissionsModel.guestToken : PermissionsModel.adminToken
    client.machine.authenticate(token, into: &client.effects)
  }

  /// Whether everybody can begin: rights are checked, if they are to be.
  var isOpenForAll: Bool { !plan.hasUsers || checker.permissions.nextSetupStep == nil }

  /// The call of an operator, when one is due.
  func operatorCall(_ client: SimulatedClient) -> CallKind? {
    guard plan.hasUsers, client.number == 0 else { return nil }
    if let command = checker.permissions.nextSetupStep { return .command(command) }
    guard client.random.chance(1, in: 15) else { return nil }
    return .command(PermissionsModel.draw(&client.random))
  }

  /// Whether the guest was told no more than it may know.
  func checkGuest() {
    guard plan.hasUsers else { return }
    for call in history where call.client == clients.count - 1 {
      let range: KeyRange
      switch call.kind {
      case .query(.linearizable, .get(let get)), .query(.lease, .get(let get)):
        range = KeyRange(from: get.key, to: get.key + [0])
      case .query(.linearizable, .range(let query)), .query(.lease, .range(let query)):
        range = query.range
      default: continue
      }
      guard let reply = call.reply, let end = call.endedAt else { continue }
      let isRefused = reply.code == .permissionDenied
      hit(isRefused ? .guestRefused : .guestServed)
      guard
        !checker.permissions.mayHaveRead(range, isRefused: isRefused, from: call.startedAt, to: end)
      else { continue }
      reportViolation("rights", "\(call) is not what the guest's rules say")
    }
  }
}
