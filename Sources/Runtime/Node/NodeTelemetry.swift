public import RoostClient
import RoostReports
import RoostWire

/// One sample of the metrics that a node also serves at `/metrics`.
///
/// A histogram consists of cumulative samples whose names end in `_bucket`, `_sum`, and `_count`.
public struct NodeMetric: Sendable, Hashable {
  /// The metric's name, such as `roost_keys`.
  public let name: String
  /// The labels that distinguish the samples of one metric.
  public let labels: [String: String]
  /// The value, in seconds or bytes if it has a unit.
  public let value: Double
  /// Whether the value is a total that only grows while the node runs, rather than a gauge.
  public let isCumulative: Bool

  static func all(in status: NodeStatus) -> [NodeMetric] {
    MetricsPage(status).samples.map { sample in
      // The node's own labels never contain these characters.
      let pairs = sample.labels.split(separator: ",").map { $0.split { $0 == "=" || $0 == "\"" } }
      return NodeMetric(
        name: sample.name,
        labels: Dictionary(uniqueKeysWithValues: pairs.map { (String($0[0]), String($0[1])) }),
        value: Double(sample.value) ?? .nan,
        isCumulative: sample.kind != .gauge
      )
    }
  }
}

/// A request that a node has just answered, for recording as a span or a latency sample.
public struct NodeRequestTrace: Sendable, Hashable {
  /// The name `read`, `write`, or `lock`, which suits a metric label.
  public let operation: String
  /// The time from the request's arrival until the reply.
  public let duration: Duration
  /// The category of the error in the reply, or `nil` if the request succeeded.
  public let error: RoostError.Code?

  init(_ kind: OperationKind, nanoseconds: UInt64, _ error: ErrorCode?) {
    operation = kind == .read ? "read" : kind == .lock ? "lock" : "write"
    duration = .nanoseconds(nanoseconds)
    self.error = error.map { RoostError.Code($0) }
  }
}
