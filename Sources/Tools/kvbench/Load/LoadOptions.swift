import RoostPlatform

/// A benchmark workload.
enum Workload: String, CaseIterable, Sendable {
  case put, apply, get
  case staleGet = "get-stale"
  case mix, lock
  case contendedLock = "lock-contended"
  case watch, lease, failover, load, probe, fill

  /// The operation that each request performs.
  var work: Work {
    switch self {
    case .put, .apply, .mix, .watch, .failover, .load, .probe, .fill: .put
    case .get: .get
    case .staleGet: .staleGet
    case .lock: .lock
    case .contendedLock: .contendedLock
    case .lease: .renewLease
    }
  }

  /// Whether the keys must be populated before the workload runs.
  var needsKeys: Bool { [.put, .get, .staleGet, .mix].contains(self) }
}

/// The command-line options of `kvbench WORKLOAD`.
struct LoadOptions: Sendable {
  let workload: Workload
  var system = System.roost
  /// The server addresses, or an empty array to start a local cluster.
  var endpoints: [SocketAddress] = []
  /// The server process IDs, used to measure CPU time and memory.
  var processes: [Int32] = []
  /// The maximum number of requests in flight.
  var clients = 1
  var connections = 1
  var keyBytes = 16
  var valueBytes = 256
  /// The number of distinct keys.
  var keys: UInt64 = 100_000
  var seconds = 5.0
  var warmUp = 1.0
  /// The open-loop rate in requests per second, or `nil` to run closed-loop.
  var rate: Double?
  /// The percentage of reads in the mixed workload.
  let readPercent = 90
  let watchers = 1000
  var leases = 10_000
  let kills = 10
  /// Whether the failover workload stops the leader instead of killing it.
  var freezesLeader = false
  /// The number of Redis replicas that must acknowledge each write.
  var replicas = 0
  /// Whether to write every key once before measuring.
  var prefillsKeys = true
  var isQuiet = false
  var tag = ""
  var dataDirectory: String?
  /// The path of the CA certificate, or `nil` for plaintext connections.
  var caPath: String?
  let nodes = 3
  var serverOptions: [String] = []

  init(_ workload: Workload) {
    self.workload = workload
    switch workload {
    case .contendedLock: clients = 50
    case .lease:
      clients = 64
      connections = 64
    case .load:
      clients = 1000
      keys = 1_000_000
    case .fill: clients = 500
    default: break
    }
  }
}
