import RoostBase
package import RoostWire

extension Milestone {
  /// What happened, in one sentence without a full stop.
  package var title: String {
    switch kind {
    case .started: "Node \(subject) started"
    case .elected: "Node \(subject) leads, term \(number)"
    case .fellSilent: "Node \(subject) stopped answering"
    case .returned: "Node \(subject) answers again"
    case .snapshotWritten: "Node \(subject) wrote a snapshot"
    case .snapshotReceived: "Node \(subject) got a snapshot from the leader"
    case .membersChanged: "The members changed"
    }
  }

  /// What else is known about it, in whole sentences; empty if there is nothing.
  package var detail: String {
    switch kind {
    case .started: number == 0 ? "" : "Its log ends with entry \(Wording.count(number))."
    case .elected:
      timeNanoseconds == 0 ? "" : "No leader for \(Wording.time(timeNanoseconds))."
    case .fellSilent: ""
    case .returned: "Silent for \(Wording.time(timeNanoseconds))."
    case .snapshotWritten: "\(Wording.bytes(number)) in \(Wording.time(timeNanoseconds))."
    case .snapshotReceived: "\(Wording.bytes(number))."
    case .membersChanged: "Membership \(number) is in force."
    }
  }
}
