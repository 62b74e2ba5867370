import RoostBase
import RoostReplica

extension Replica {
  /// Applies committed entries and serves every ready query, like a server without backpressure.
  mutating func applyAndServe(now: Instant, work: Int = 1 << 20, into effects: inout ReplicaEffects)
  {
    var budget = WorkBudget(limit: work)
    applyCommitted(now: now, budget: &budget, into: &effects)
    let groups = effects.readyQueries
    effects.readyQueries = []
    for group in groups {
      for index in group.clients.indices { serve(group, at: index, into: &effects) }
    }
  }
}
