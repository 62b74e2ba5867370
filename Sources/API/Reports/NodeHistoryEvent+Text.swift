import RoostBase
package import RoostWire

extension NodeHistoryEvent {
  /// A one-line summary of the event, without a trailing period.
  package var title: String {
    switch kind {
    case .started: "Node \(subject) started"
    case .elected: "Node \(subject) became leader in term \(value)"
    case .becameUnreachable: "Node \(subject) became unreachable\(observer)"
    case .becameReachable: "Node \(subject) is reachable again\(observer)"
    case .snapshotWritten: "Node \(subject) wrote a snapshot"
    case .snapshotReceived: "Node \(subject) received a snapshot from the leader"
    case .membershipChanged: "Membership changed"
    }
  }

  /// The node that observed a change in reachability, which may itself have been cut off.
  private var observer: String { value == 0 ? "" : " from node \(value)" }

  /// Additional details with a trailing period, or an empty string if there are none.
  package var detail: String {
    switch kind {
    case .started: value == 0 ? "" : "Last log index: \(HumanFormat.count(value))."
    case .elected:
      durationNanoseconds == 0 ? "" : "No leader for \(HumanFormat.time(durationNanoseconds))."
    case .becameUnreachable: ""
    case .becameReachable: "Unreachable for \(HumanFormat.time(durationNanoseconds))."
    case .snapshotWritten:
      "\(HumanFormat.bytes(value)) in \(HumanFormat.time(durationNanoseconds))."
    case .snapshotReceived: "\(HumanFormat.bytes(value))."
    case .membershipChanged: "Membership version is now \(value)."
    }
  }
}
