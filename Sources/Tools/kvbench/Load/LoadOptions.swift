import RoostPlatform

/// What a load does.
enum Verb: String, CaseIterable, Sendable {
  case put, apply, get, sget, mix, lock, lockc, watch, lease, failover, load, probe, fill

  /// What one request of it does.
  var work: Work {
    switch self {
    case .put, .apply, .mix, .watch, .failover, .load, .probe, .fill: .put
    case .get: .get
    case .sget: .staleGet
    case .lock: .lock
    case .lockc: .contendedLock
    case .lease: .renewLease
    }
  }

  /// Whether it reads keys that have to be there.
  var needsKeys: Bool { [.put, .get, .sget, .mix].contains(self) }
}

/// The words behind `kvbench VERB`.
struct LoadOptions: Sendable {
  let verb: Verb
  var system = System.roost
  /// Where clients go; none: a cluster of our own is started.
  var endpoints: [SocketAddress] = []
  /// The servers' processes, whose processor time and memory are read.
  var processes: [Int32] = []
  /// How many requests are under way at most.
  var clients = 1
  var connections = 1
  var keyBytes = 16
  var valueBytes = 256
  /// How many keys there are.
  var keys: UInt64 = 100_000
  var seconds = 5.0
  var warmUp = 1.0
  /// Requests a second, whether or not earlier ones are answered; nil: as soon as they are.
  var rate: Double?
  var readPercent = 90
  var watchers = 1000
  var leases = 10_000
  var kills = 10
  /// Copies beside the first that have to confirm a write, where the client has to ask for it.
  var replicas = 0
  /// Connections to all nodes instead of the leader.
  var spreads = false
  /// Write every key once before.
  var fills = true
  var isQuiet = false
  var tag = ""
  var dataDirectory: String?
  /// Who has signed the nodes' certificates; nil: connections are not encrypted.
  var authority: String?
  var nodes = 3
  var serverOptions: [String] = []

  init(_ verb: Verb) {
    self.verb = verb
    switch verb {
    case .lockc: clients = 50
    case .lease: (clients, connections) = (64, 64)
    case .load: (clients, keys) = (1000, 1_000_000)
    case .fill: clients = 500
    default: break
    }
  }
}
