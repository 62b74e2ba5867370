import RoostPlatform

/// A system that `kvbench` can benchmark.
enum System: String, CaseIterable, Sendable, CustomStringConvertible {
  case roost, skeleton, redis, etcd, zookeeper

  var description: String { rawValue }

  func makeLink(_ load: Load, index: Int, address: SocketAddress) -> BenchLink {
    switch self {
    case .roost: RoostLink(load: load, index: index, address: address)
    case .skeleton: SkeletonLink(load: load, index: index, address: address)
    case .redis: RedisLink(load: load, index: index, address: address)
    case .etcd: EtcdLink(load: load, index: index, address: address)
    case .zookeeper: ZooKeeperLink(load: load, index: index, address: address)
    }
  }

  /// The workloads that the system supports.
  var supportedWorkloads: Set<Verb> {
    let keyWorkloads: Set<Verb> = [.put, .get, .sget, .mix, .fill, .probe, .load]
    return switch self {
    case .roost: Set(Verb.allCases)
    case .skeleton: keyWorkloads
    case .redis: keyWorkloads.union([.lock, .watch, .lease])
    case .etcd: keyWorkloads.union([.lock, .lockc, .watch, .lease, .failover])
    case .zookeeper: keyWorkloads.union([.lock, .lockc, .watch, .failover])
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
