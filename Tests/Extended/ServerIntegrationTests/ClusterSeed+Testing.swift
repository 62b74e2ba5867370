import RoostRestore
import RoostStore
import TestSupport

extension BackupContent {
  /// Returns a seed for a new cluster with this backup's data.
  func seed(revisionBump: UInt64 = 0) throws(ClusterSeed.SeedError) -> ClusterSeed {
    var copy = self
    return try copy.takeSeed(wallClock: ReplicatedState.testWallClock, revisionBump: revisionBump)
  }
}

extension SurvivingMember {
  /// Returns a seed for a new cluster with this member's data.
  func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    var copy = self
    return try copy.takeSeed(wallClock: ReplicatedState.testWallClock)
  }
}
