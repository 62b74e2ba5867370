import RoostRestore

extension BackupContent {
  /// Returns a seed for a new cluster with this backup's data.
  func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    var copy = self
    return try copy.takeSeed()
  }
}

extension SurvivingMember {
  /// Returns a seed for a new cluster with this member's data.
  func seed() throws(ClusterSeed.SeedError) -> ClusterSeed {
    var copy = self
    return try copy.takeSeed()
  }
}
