package import RoostBase
import RoostWire

extension Diagnosis {
  /// The representation that `/v1/status`, `/v1/live`, and `kvctl status` share.
  ///
  /// It includes the text for people, so that every view uses the same words.
  package var json: JSON {
    let data = cluster.dataSource
    let responder = cluster[cluster.responder]
    return .members(
      ("state", .string(severity?.rawValue ?? "ok")),
      ("summary", .string(summary)),
      ("impact", .string(impact)),
      ("available", .bool(isAvailable)),
      ("failureTolerance", .number(failureTolerance)),
      ("problems", .array(problems.map(\.json))),
      ("clusterId", .string("\(responder?.cluster ?? .zero)")),
      ("clusterName", clusterName.map { .string($0) }),
      ("responder", .number(cluster.responder.rawValue)),
      ("leader", cluster.leaderID.map { .number($0.rawValue) } ?? .null),
      ("term", .number(term)),
      ("leaderAgeSeconds", cluster.leaderWitness.map { .seconds($0[.leaderNanoseconds]) }),
      ("revision", data.map { .number($0.revision.rawValue) }),
      ("keyCount", data.map { .number($0[.keys]) }),
      ("dataBytes", data.map { .number($0[.stateBytes]) }),
      ("quotaBytes", data.map { .number($0[.quotaBytes]) }),
      ("quotaUsedBytes", data.map { .number($0[.quotaUsedBytes]) }),
      ("sessionCount", data.map { .number($0[.sessions]) }),
      ("lockHolderCount", data.map { .number($0[.heldLocks]) }),
      ("lockWaiterCount", data.map { .number($0[.waitingAcquires]) }),
      ("settings", data.map { .array(JSONReport.settings(of: $0)) }),
      ("rates", RequestRates(cluster).json),
      ("nodes", .array(nodes.map(\.json))),
      ("history", .array(cluster.historyEvents.prefix(24).map(\.json)))
    )
  }

  /// The cluster's name, or `nil` if its nodes are configured with an ID instead.
  package var clusterName: String? { cluster.nodes.map(\.clusterName).first { !$0.isEmpty } }

  /// The highest term of any node.
  package var term: UInt64 { cluster.nodes.map(\.term.rawValue).max() ?? 0 }
}

extension NodeHistoryEvent {
  fileprivate var json: JSON {
    .members(
      ("ageSeconds", .seconds(ageNanoseconds / 1_000_000 * 1_000_000)),
      ("message", .string(title)),
      ("detail", detail.isEmpty ? nil : .string(detail))
    )
  }
}
