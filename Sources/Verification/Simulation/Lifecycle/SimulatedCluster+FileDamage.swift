import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// Damages a file on every running node, and checks that a later blackout loses nothing.
extension SimulatedCluster {
  private enum FileDamage: CaseIterable {
    case bitFlip, truncation, removal
  }

  /// The time in nanoseconds that the scrubber needs to start and finish a new pass.
  private static let scrubTime = 13 * SimulationPlan.second

  func damageFiles() {
    let repairCounts = nodes.map { $0.status?[.repairedFiles] ?? 0 }
    let damagedNodes = nodes.filter { damageFile(of: $0) }
    let deadline = now + Self.scrubTime
    func isRepaired(_ node: SimulatedNode) -> Bool {
      node.status?[.repairedFiles] ?? 0 > repairCounts[node.index]
    }
    // Damage goes unreported if the node no longer needs that part of the file.
    let didFinish = wait(for: "the damaged files to be repaired") {
      (now >= deadline || damagedNodes.allSatisfy(isRepaired))
        && nodes.allSatisfy { node in
          node.status.map { $0[.corruptFiles] == 0 } ?? false
        }
    }
    guard didFinish else { return }
    if damagedNodes.contains(where: isRepaired) { hit(.fileRepaired) }
    for node in nodes { losePower(node, downtime: SimulationPlan.millisecond) }
    wait(for: "all nodes to restart") { nodes.allSatisfy { $0.process != nil } }
    for node in nodes where report.passed && node.process?.lastPositionBeforeCorruption != .start {
      reportViolation("damage not repaired", "node \(node.id) restarted with an incomplete log")
    }
    guard waitUntilStable() else { return }
    for node in nodes { checkKeys(of: node) }
    hit(.blackoutAfterDamage)
  }

  /// Damages a snapshot or a segment, and returns whether the node had a suitable file.
  private func damageFile(of node: SimulatedNode) -> Bool {
    let damage = FileDamage.allCases[Int(operatorRandom.below(3))]
    let names = (try? node.disk.list())?.filter { !$0.contains("/") } ?? []
    var segments = names.filter { $0.hasSuffix(".log") }
    // Unlike a real process, a simulated one can't keep writing to a removed file. The active
    // segment is followed only by the spare and the recycled segments.
    if damage == .removal { segments = segments.dropLast(plan.journal.maxRecycledSegments + 2) }
    let snapshots = names.filter { $0.hasSuffix(".snapshot") }
    let candidates = snapshots + segments.prefix(2)
    guard !candidates.isEmpty else { return false }
    let name = candidates[Int(operatorRandom.below(UInt64(candidates.count)))]
    guard let bytes = try? node.disk.read(name, at: 0, byteCount: node.disk.byteCount(of: name)),
      let lastOffset = bytes.lastIndex(where: { $0 != 0 })
    else { return false }
    let offset = Int(operatorRandom.below(UInt64(lastOffset + 1)))
    switch damage {
    case .bitFlip: try? node.disk.flipBit(offset * 8 + Int(operatorRandom.below(8)), of: name)
    case .truncation: try? node.disk.truncate(name, to: offset)
    case .removal: try? node.disk.tamper(.remove(name))
    }
    node.wasDamagedByProcedure = true
    report.faults["file damage", default: 0] += 1
    trace("node \(node.id)", "\(damage) of \(name) at offset \(offset)")
    return true
  }

  /// Compares a node's keys with the model.
  func checkKeys(of node: SimulatedNode) {
    guard let state = node.process?.withReplica({ $0.state }),
      state.allEntries != checker.record.entries(in: .all, at: state.revision)
    else { return }
    reportViolation("keys lost", "node \(node.id) lost keys or values")
  }
}
