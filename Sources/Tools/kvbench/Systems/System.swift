/// A system that `kvbench` can benchmark.
enum System: String, CaseIterable, Sendable, CustomStringConvertible {
  case roost, skeleton, redis, etcd, zookeeper

  var description: String { rawValue }

  var connectionType: BenchConnection.Type {
    switch self {
    case .roost: RoostConnection.self
    case .skeleton: SkeletonConnection.self
    case .redis: RedisConnection.self
    case .etcd: EtcdConnection.self
    case .zookeeper: ZooKeeperConnection.self
    }
  }

  /// The workloads that the system supports.
  var supportedWorkloads: Set<Workload> {
    let keyWorkloads: Set<Workload> = [.put, .get, .staleGet, .mix, .fill, .probe, .load]
    return switch self {
    case .roost: Set(Workload.allCases)
    case .skeleton: keyWorkloads
    case .redis: keyWorkloads.union([.lock, .watch, .lease])
    case .etcd: keyWorkloads.union([.lock, .contendedLock, .watch, .lease, .failover])
    case .zookeeper: keyWorkloads.union([.lock, .contendedLock, .watch, .failover])
    }
  }

  /// The maximum number of watches per connection, which is 1 if the system merges duplicate
  /// watches.
  var maxWatchesPerConnection: Int {
    switch self {
    case .redis, .zookeeper: 1
    default: 1000
    }
  }
}
