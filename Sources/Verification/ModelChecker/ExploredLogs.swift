import RoostBase
import RoostRaft

/// An interning table that assigns an ID to every distinct log, with 0 for the empty log.
///
/// Each log is stored as a parent log plus one entry. Logs with the same ID are therefore identical
/// from the first entry, regardless of compaction.
struct ExploredLogs {
  typealias ID = UInt32

  private struct Row: Hashable {
    let parent: ID
    let entry: LogEntry
  }

  private var rows: [Row?] = [nil]
  private var lengths: [UInt64] = [0]
  private var terms: [UInt64] = [0]
  private var ids: [Row: ID] = [:]

  func length(of log: ID) -> UInt64 { lengths[Int(log)] }
  func lastTerm(of log: ID) -> UInt64 { terms[Int(log)] }

  mutating func appending(_ entry: LogEntry, to log: ID) -> ID {
    let row = Row(parent: log, entry: entry)
    if let existing = ids[row] { return existing }
    let id = ID(rows.count)
    rows.append(row)
    lengths.append(lengths[Int(log)] + 1)
    terms.append(entry.term.rawValue)
    ids[row] = id
    return id
  }

  /// Returns the log consisting of at most the first `length` entries of `log`.
  func prefix(of log: ID, length: UInt64) -> ID {
    var log = log
    while lengths[Int(log)] > length, let row = rows[Int(log)] { log = row.parent }
    return log
  }

  /// Returns whether either log is a prefix of the other.
  func areConsistent(_ lhs: ID, _ rhs: ID) -> Bool {
    let length = min(lengths[Int(lhs)], lengths[Int(rhs)])
    return prefix(of: lhs, length: length) == prefix(of: rhs, length: length)
  }

  /// Returns whether the logs are identical up to the last index at which their terms match (Log
  /// Matching).
  func satisfyLogMatching(_ lhs: ID, _ rhs: ID) -> Bool {
    let length = min(lengths[Int(lhs)], lengths[Int(rhs)])
    var lhs = prefix(of: lhs, length: length)
    var rhs = prefix(of: rhs, length: length)
    while lhs != rhs {
      if terms[Int(lhs)] == terms[Int(rhs)] { return false }
      guard let first = rows[Int(lhs)], let second = rows[Int(rhs)] else { return true }
      lhs = first.parent
      rhs = second.parent
    }
    return true
  }

  /// Returns whether a candidate with log `lhs` could win the vote of a node with log `rhs` (Raft
  /// §5.4.1).
  func isAtLeastAsUpToDate(_ lhs: ID, as rhs: ID) -> Bool {
    let term = lastTerm(of: lhs)
    let otherTerm = lastTerm(of: rhs)
    return term != otherTerm ? term > otherTerm : length(of: lhs) >= length(of: rhs)
  }

  mutating func memoryLog(of node: ExploredNode) -> ID {
    let core = node.core
    var log = core.firstIndex > LogIndex(1) ? ID(core.snapshot?.checksum ?? 0) : 0
    var index = core.firstIndex
    while let entry = core.entry(at: index) {
      log = appending(entry, to: log)
      index = LogIndex(index.rawValue + 1)
    }
    return log
  }

  mutating func diskLog(of node: ExploredNode) -> ID {
    var log = ID(node.disk.snapshot?.checksum ?? 0)
    for entry in node.disk.entries { log = appending(entry, to: log) }
    return log
  }
}
