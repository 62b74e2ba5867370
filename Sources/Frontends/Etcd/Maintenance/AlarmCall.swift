import RoostBase
import RoostCodec
import RoostWire

/// Implements the `Alarm` RPC, which lists, activates, and deactivates alarms.
struct AlarmCall: EtcdCall {
  private enum Action: UInt64 { case get, activate, deactivate }
  private enum Step: Int { case change, readBarrier }

  /// The type of the alarms to list, or `nil` for all types.
  private var kind: Alarm.Kind?
  private var member: UInt64 = 0

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    let fields = try ProtobufFields(message).integers
    kind = Alarm.Kind(rawValue: UInt8(clamping: fields[3]))
    member = fields[2]
    guard let action = Action(rawValue: fields[1]), kind != nil || fields[3] == 0 else {
      throw EtcdError(.invalidArgument, "roost: invalid alarm action or type")
    }
    // Wait until this node has applied all earlier changes to the alarms.
    guard action != .get else { return scope.submit(Query.status, step: Step.readBarrier.rawValue) }
    guard let kind else { return respond([], &scope) }
    let alarm = Alarm(kind, member: member)
    scope.submit(.setAlarm(alarm, isActive: action == .activate), step: Step.change.rawValue)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    switch Step(rawValue: step) {
    case .change?:
      // The alarm was already inactive.
      if (try? Reply(decodingAll: reply)) == .failure(Failure(.conditionFailed)) {
        return respond([], &scope)
      }
      guard case .done = try Reply(reply), let kind else { throw .unexpectedReply }
      respond([Alarm(kind, member: member)], &scope)
    case .readBarrier?:
      _ = try Reply(reply)
      respond(scope.context.node.alarms.filter { kind == nil || $0.kind == kind }, &scope)
    case nil: throw .unexpectedReply
    }
  }

  private func respond(_ alarms: [Alarm], _ scope: inout EtcdScope) {
    scope.respondWithHeader { output in
      for alarm in alarms {
        output.append(message: 2) { nested in
          nested.append(field: 1, alarm.member)
          nested.append(field: 2, UInt64(alarm.kind.rawValue))
        }
      }
    }
  }
}
