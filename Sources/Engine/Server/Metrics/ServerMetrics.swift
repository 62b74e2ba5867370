import RoostBase
import RoostReplica
import RoostWire

/// Collects the counters, gauges, and latencies that a node reports in its status.
struct ServerMetrics: Sendable {
  private let node: NodeID
  private let startedAt: Instant
  private(set) var counters = ServerCounters()
  var nodeMetrics: NodeMetrics
  /// Values measured by the driver, such as CPU time, memory, and free disk space.
  private var gauges: [StatusField: UInt64] = [:]
  /// Log writes that aren't durable yet, in ticket order.
  private var pendingWrites = FIFOQueue<(ticket: UInt64, startedAt: Instant)>()

  init(node: NodeID, startedAt: Instant) {
    self.node = node
    self.startedAt = startedAt
    nodeMetrics = NodeMetrics(of: node, startedAt: startedAt)
  }

  // Inlining reduces the key path to a direct field access.
  @inline(__always)
  mutating func increment(_ counter: WritableKeyPath<ServerCounters, UInt64>, by amount: UInt64 = 1)
  {
    counters[keyPath: counter] += amount
  }

  mutating func setGauge(_ field: StatusField, to value: UInt64) { gauges[field] = value }

  mutating func recordScrub(_ status: ScrubStatus) {
    gauges[.scrubbedBytes] = status.scrubbedByteCount
    gauges[.corruptFiles] = UInt64(status.damagedFileCount)
    gauges[.repairedFiles, default: 0] += UInt64(status.newRepairs.count)
  }

  mutating func recordTurn(nanoseconds: UInt64) {
    nodeMetrics.recordDuration(.turn, in: nanoseconds)
  }

  mutating func recordReply(to ticket: ClientTicket, error: ErrorCode?, now: Instant) {
    guard let error, nodeMetrics.countFailure(error) else {
      let elapsed = now.nanoseconds(since: ticket.arrivedAt)
      return nodeMetrics.recordDuration(ticket.operationKind, in: elapsed)
    }
    if ticket.operationKind != .read, [.noQuorum, .leadershipLost, .timedOut].contains(error) {
      counters.failedProposals += 1
    }
  }

  mutating func didBeginWrite(_ ticket: UInt64, now: Instant) {
    pendingWrites.append((ticket, now))
  }

  /// Records the latency of every pending write up to and including `ticket`.
  mutating func didSync(through ticket: UInt64, now: Instant) {
    while let write = pendingWrites.first, write.ticket <= ticket {
      _ = pendingWrites.popFirst()
      nodeMetrics.recordDuration(.diskSync, in: now.nanoseconds(since: write.startedAt))
    }
  }

  /// Adds an event to the node's history.
  mutating func recordEvent(_ kind: NodeHistoryEvent.Kind, number: UInt64, now: Instant) {
    let subject = kind == .membershipChanged ? .zero : node
    nodeMetrics.recordEvent(NodeHistoryEvent(kind, subject: subject, value: number), now: now)
  }

  func report(into status: inout NodeStatus, now: Instant) {
    status.uptimeNanoseconds = now.nanoseconds(since: startedAt)
    counters.fill(&status)
    for (field, value) in gauges { status[field] = value }
    nodeMetrics.report(into: &status, now: now)
  }
}
