import RoostBase
package import RoostWire

extension NodeHistoryEvent {
  /// What happened, in one sentence without a full stop.
  package var title: String {
    switch kind {
    case .started: "Node \(subject) started"
    case .elected: "Node \(subject) leads, term \(number)"
    case .becameUnreachable: "Node \(subject) stopped answering"
    case .returned: "Node \(subject) answers again"
    case .snapshotWritten: "Node \(subject) wrote a snapshot"
    case .snapshotReceived: "Node \(subject) got a snapshot from the leader"
    case .membersChanged: "The members changed"
    }
  }

  /// What else is known about it, in whole sentences; empty if there is nothing.
  package var detail: String {
    switch kind {
    case .started: number == 0 ? "" : "Its log ends with entry \(HumanFormat.count(number))."
    case .elected:
      timeNanoseconds == 0 ? "" : "No leader for \(HumanFormat.time(timeNanoseconds))."
    case .becameUnreachable: ""
    case .returned: "Silent for \(HumanFormat.time(timeNanoseconds))."
    case .snapshotWritten: "\(HumanFormat.bytes(number)) in \(HumanFormat.time(timeNanoseconds))."
    case .snapshotReceived: "\(HumanFormat.bytes(number))."
    case .membersChanged: "Membership \(number) is in force."
    }
  }
}
