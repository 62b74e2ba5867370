import RoostPlatform
import RoostReplica

/// Injects the faults listed in the node's `--fault-file`, for tests and resilience experiments.
///
/// Each line of the file is one of:
///
/// - `cut ADDRESS ...`: Blocks outbound connections to these members. Inbound connections are
///   unaffected, so configure both sides for a full partition.
/// - `disk MILLISECONDS`: Delays the start of each storage request.
/// - `check`: Checks the server's invariants after each turn, and traps if one is broken.
///
/// Faults can't be configured over the network, and a node started without a fault file never
/// injects any.
struct NodeFaultInjector {
  private static let pollInterval: UInt64 = 20_000_000
  private static let maxFileSize = 1 << 16

  private let path: [UInt8]
  private var nextPollAt: UInt64 = 0
  private var diskDelay: UInt64 = 0
  private(set) var checksInvariants = false
  private(set) var blockedAddresses: Set<String> = []
  /// The delayed storage requests, in submission order.
  private var delayedRequests: [(due: UInt64, work: StorageRequest)] = []

  init(in path: String) { self.path = Array(path.utf8) }

  /// Rereads the file if a poll is due, and returns whether the set of blocked addresses changed.
  mutating func poll(now: UInt64) -> Bool {
    guard now >= nextPollAt else { return false }
    nextPollAt = now + Self.pollInterval
    let previous = blockedAddresses
    blockedAddresses = []
    diskDelay = 0
    checksInvariants = false
    // A missing file means that there are no faults.
    let text = (try? WholeFile.read(path, limit: Self.maxFileSize)) ?? nil
    for line in String(decoding: text ?? [], as: UTF8.self).split(separator: "\n") {
      let fields = line.split(separator: " ")
      switch fields.first {
      case "cut": blockedAddresses.formUnion(fields.dropFirst().map(String.init))
      case "disk": diskDelay = (fields.dropFirst().first.flatMap { UInt64($0) } ?? 0) * 1_000_000
      case "check": checksInvariants = true
      default: break
      }
    }
    return blockedAddresses != previous
  }

  /// Queues a request and returns `true` if it must be delayed, or returns `false` if it can start
  /// now.
  mutating func delayIfNeeded(_ work: StorageRequest, now: UInt64) -> Bool {
    guard diskDelay > 0 || !delayedRequests.isEmpty else { return false }
    delayedRequests.append((now + diskDelay, work))
    return true
  }

  /// Removes and returns the requests whose delay has elapsed.
  mutating func takeDue(now: UInt64) -> [StorageRequest] {
    let count = delayedRequests.prefix { $0.due <= now }.count
    defer { delayedRequests.removeFirst(count) }
    return delayedRequests.prefix(count).map(\.work)
  }

  /// The time of the next poll or delayed request, whichever comes first.
  var nextDeadline: UInt64 { min(nextPollAt, delayedRequests.first?.due ?? .max) }
}
