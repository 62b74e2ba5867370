import RoostPlatform
import RoostReplica

/// Faults that somebody plans for this node, in a file that its start was told of: for tests, and to see what a cluster survives.
///
/// A line `cut ADDRESS ...` names members that this node can't reach; cut both sides, since each keeps the connections that it has made.
/// A line `disk MILLISECONDS` says how late each write to the disk begins. Nothing that comes over the network can change any of it, and a
/// node that was started without such a file has no planned faults.
struct PlannedFaults {
  private static let pollInterval: UInt64 = 20_000_000
  private static let maxFileSize = 1 << 16

  private let path: [UInt8]
  private var nextPollAt: UInt64 = 0
  private var diskDelay: UInt64 = 0
  /// Addresses that can't be reached.
  private(set) var cut: Set<String> = []
  /// Work for the disk that is held back, in its order.
  private var held: [(due: UInt64, work: StorageRequest)] = []

  init(in path: String) { self.path = Array(path.utf8) }

  /// Looks at the file from time to time; answers whether other members are cut off now.
  mutating func poll(now: UInt64) -> Bool {
    guard now >= nextPollAt else { return false }
    nextPollAt = now + Self.pollInterval
    let old = cut
    (cut, diskDelay) = ([], 0)
    // No file, no faults.
    let text = (try? WholeFile.read(path, limit: Self.maxFileSize)) ?? nil
    for line in String(decoding: text ?? [], as: UTF8.self).split(separator: "\n") {
      let words = line.split(separator: " ")
      switch words.first {
      case "cut": cut.formUnion(words.dropFirst().map(String.init))
      case "disk": diskDelay = (words.dropFirst().first.flatMap { UInt64($0) } ?? 0) * 1_000_000
      default: break
      }
    }
    return cut != old
  }

  /// Holds work back if the disk is to be slow; false if it may begin.
  mutating func hold(_ work: StorageRequest, now: UInt64) -> Bool {
    guard diskDelay > 0 || !held.isEmpty else { return false }
    held.append((now + diskDelay, work))
    return true
  }

  /// Takes the work whose time has come.
  mutating func takeDue(now: UInt64) -> [StorageRequest] {
    let count = held.prefix { $0.due <= now }.count
    defer { held.removeFirst(count) }
    return held.prefix(count).map(\.work)
  }

  /// When the node must wake up for this at the latest.
  var nextDeadline: UInt64 { min(nextPollAt, held.first?.due ?? .max) }
}
