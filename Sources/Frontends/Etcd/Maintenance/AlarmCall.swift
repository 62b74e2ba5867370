import RoostBase
import RoostWire

/// Implements the `Alarm` RPC, which lists, activates, and deactivates alarms.
///
/// To replicate an alarm to all nodes, Roost stores it as a lease with a reserved ID. Alarms don't
/// block writes. A node with a full disk rejects writes regardless of alarms.
struct AlarmCall: EtcdCall {
  private enum Action: UInt64 { case get, activate, deactivate }

  /// The prefix of alarm lease IDs.
  ///
  /// An ID consists of ASCII `alarm` (5 bytes), the alarm type (1 byte), and the member ID (2
  /// bytes).
  private static let leaseIDPrefix = CommandLimits.reservedLeaseIDs.lowerBound
  private static let leaseTTL: UInt64 = 366 * 86_400_000
  private static let listMembersStep = 1

  private var action = Action.get
  private var member: UInt64 = 0
  private var type: UInt64 = 0
  /// The alarm lease IDs that remain to be looked up.
  private var candidates: [UInt64] = []
  private var alarms: [UInt64] = []

  /// Returns whether a lease ID represents an alarm.
  static func isAlarm(_ lease: UInt64) -> Bool { lease & ~0xFF_FFFF == leaseIDPrefix }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let fields = try EtcdError.decoding(message) { (input) throws(WireError) in
      var fields: [UInt64] = [0, 0, 0]
      while let (fieldNumber, wireType) = try input.readTag() {
        if fieldNumber < 4 {
          fields[fieldNumber - 1] = try input.readUnsigned(wireType)
        } else {
          try input.skip(wireType)
        }
      }
      return fields
    }
    guard let action = Action(rawValue: fields[0]), fields[2] < 256, fields[1] < 1 << 16 else {
      throw EtcdError(.invalidArgument, "roost: invalid alarm action, type, or member ID")
    }
    (self.action, member, type) = (action, fields[1], fields[2])
    let id = Self.leaseIDPrefix | type << 16 | member
    switch action {
    case .activate where type != 0: turn.submit(.grantNamedLease(id: id, ttl: Self.leaseTTL))
    case .deactivate where type != 0: turn.submit(.revokeLease(id))
    default: turn.submit(.clusterStatus, step: Self.listMembersStep)
    }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    if step == Self.listMembersStep {
      let cluster = try ClusterStatus(decodingStatus: reply)
      let types: [UInt64] = type == 0 ? [1, 2] : [type]
      for member in [0] + cluster.members.map(\.id.rawValue) where member < 1 << 16 {
        candidates += types.map { Self.leaseIDPrefix | $0 << 16 | member }
      }
      return queryNextAlarm(&turn)
    }
    do throws(EtcdError) {
      _ = try Reply(reply)
      if action == .get {
        alarms.append(candidates.removeLast())
      } else {
        alarms = [Self.leaseIDPrefix | type << 16 | member]
      }
    } catch {
      switch error {
      case .leaseNotFound where action == .get: candidates.removeLast()
      case .leaseExists: alarms = [Self.leaseIDPrefix | type << 16 | member]
      // The alarm was already inactive.
      case .leaseNotFound: break
      default: throw error
      }
    }
    if action == .get { queryNextAlarm(&turn) } else { respond(&turn) }
  }

  private func queryNextAlarm(_ turn: inout EtcdTurn) {
    guard let id = candidates.last else { return respond(&turn) }
    turn.submit(.lease(id, limit: 0))
  }

  private func respond(_ turn: inout EtcdTurn) {
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      for alarm in alarms {
        output.append(message: 2) { nested in
          nested.append(field: 1, alarm & 0xFFFF)
          nested.append(field: 2, alarm >> 16 & 0xFF)
        }
      }
    }
  }
}
