import RoostBase
import RoostWire

/// `Alarm`: alarms that clients raise and take back.
///
/// An alarm is a lease under an id that says which: so all nodes know it. It stops no writes. Where a disk is full, the node refuses them
/// by itself.
struct AlarmCall: EtcdCall {
  private enum Action: UInt64 { case get, activate, deactivate }

  /// The ids begin with `alarm` in five bytes, and go on with the type and, in two bytes, the member.
  private static let mark: UInt64 = 0x616C_6172_6D << 24
  private static let time: UInt64 = 366 * 86_400_000
  private static let members = 1

  private var action = Action.get
  private var member: UInt64 = 0
  private var type: UInt64 = 0
  /// Alarms that may be there, and those that are.
  private var candidates: [UInt64] = []
  private var found: [UInt64] = []

  /// Whether a lease is an alarm.
  static func isAlarm(_ lease: UInt64) -> Bool { lease & ~0xFF_FFFF == mark }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let numbers = try EtcdError.reading(message) { (input) throws(WireError) in
      var numbers: [UInt64] = [0, 0, 0]
      while let (number, wire) = try input.readField() {
        if number < 4 {
          numbers[number - 1] = try input.readNumber(wire)
        } else {
          try input.skip(wire)
        }
      }
      return numbers
    }
    guard let action = Action(rawValue: numbers[0]), numbers[2] < 256, numbers[1] < 1 << 16 else {
      throw EtcdError(.invalidArgument, "roost: there is no such alarm")
    }
    (self.action, member, type) = (action, numbers[1], numbers[2])
    let id = Self.mark | type << 16 | member
    switch action {
    case .activate where type != 0: turn.submit(.grantNamedLease(id: id, ttl: Self.time))
    case .deactivate where type != 0: turn.submit(.revokeLease(id))
    default: turn.submit(.clusterStatus, step: Self.members)
    }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    if step == Self.members {
      let cluster = try ClusterStatus(orFailureIn: reply)
      let types: [UInt64] = type == 0 ? [1, 2] : [type]
      for member in [0] + cluster.members.map(\.id.rawValue) where member < 1 << 16 {
        candidates += types.map { Self.mark | $0 << 16 | member }
      }
      return queryAlarms(&turn)
    }
    do throws(EtcdError) {
      _ = try Reply(reply)
      if action == .get {
        found.append(candidates.removeLast())
      } else {
        found = [Self.mark | type << 16 | member]
      }
    } catch {
      switch error {
      case .leaseNotFound where action == .get: candidates.removeLast()
      case .leaseExists: found = [Self.mark | type << 16 | member]
      // It was gone already.
      case .leaseNotFound: break
      default: throw error
      }
    }
    if action == .get { queryAlarms(&turn) } else { respond(&turn) }
  }

  private func queryAlarms(_ turn: inout EtcdTurn) {
    guard let id = candidates.last else { return respond(&turn) }
    turn.submit(.lease(id, limit: 0))
  }

  private func respond(_ turn: inout EtcdTurn) {
    let header = turn.header()
    turn.respond { output in
      header.encode(into: &output)
      for alarm in found {
        output.append(message: 2) { part in
          part.append(field: 1, alarm & 0xFFFF)
          part.append(field: 2, alarm >> 16 & 0xFF)
        }
      }
    }
  }
}
