/// A supported RPC method, identified by its gRPC path.
package enum EtcdMethod: String, CaseIterable, Sendable {
  case range = "/etcdserverpb.KV/Range"
  case put = "/etcdserverpb.KV/Put"
  case deleteRange = "/etcdserverpb.KV/DeleteRange"
  case transaction = "/etcdserverpb.KV/Txn"
  case compact = "/etcdserverpb.KV/Compact"
  case watch = "/etcdserverpb.Watch/Watch"
  case grantLease = "/etcdserverpb.Lease/LeaseGrant"
  case revokeLease = "/etcdserverpb.Lease/LeaseRevoke"
  case keepLeaseAlive = "/etcdserverpb.Lease/LeaseKeepAlive"
  case leaseTimeToLive = "/etcdserverpb.Lease/LeaseTimeToLive"
  case leases = "/etcdserverpb.Lease/LeaseLeases"
  case members = "/etcdserverpb.Cluster/MemberList"
  case alarm = "/etcdserverpb.Maintenance/Alarm"
  case status = "/etcdserverpb.Maintenance/Status"
  case defragment = "/etcdserverpb.Maintenance/Defragment"
  case hash = "/etcdserverpb.Maintenance/Hash"
  case hashKV = "/etcdserverpb.Maintenance/HashKV"
  case snapshot = "/etcdserverpb.Maintenance/Snapshot"
  case moveLeader = "/etcdserverpb.Maintenance/MoveLeader"
  case authenticationStatus = "/etcdserverpb.Auth/AuthStatus"
  case authenticate = "/etcdserverpb.Auth/Authenticate"
  case lock = "/v3lockpb.Lock/Lock"
  case unlock = "/v3lockpb.Lock/Unlock"
  case campaign = "/v3electionpb.Election/Campaign"
  case proclaim = "/v3electionpb.Election/Proclaim"
  case leader = "/v3electionpb.Election/Leader"
  case observe = "/v3electionpb.Election/Observe"
  case resign = "/v3electionpb.Election/Resign"
  case health = "/grpc.health.v1.Health/Check"
  case watchHealth = "/grpc.health.v1.Health/Watch"
  case rangeStream = "/etcdserverpb.KV/RangeStream"

  /// The etcd version reported to clients, which use it to decide which features to enable.
  ///
  /// With `RejectOldCluster`, the Go client rejects a server that is two minor versions older than
  /// itself. kubeadm and kube-apiserver also have minimums.
  package static let serverVersion = "3.7.1"
  /// The cluster and storage version, which etcd reports without a patch level.
  static let clusterVersion = "3.7.0"

  /// Whether the response is a stream of messages.
  package var isServerStreaming: Bool {
    switch self {
    case .watch, .keepLeaseAlive, .observe, .snapshot, .watchHealth, .rangeStream: true
    default: false
    }
  }

  /// Whether the client may send more than one message.
  var isClientStreaming: Bool { self == .watch || self == .keepLeaseAlive }

  /// Whether a client may call the method without a credential.
  var isPublic: Bool {
    switch self {
    case .authenticate, .health, .watchHealth: true
    default: false
    }
  }

  /// The maximum request message size in bytes, which matches etcd's unless the method is public.
  var maxMessageSize: Int { isPublic ? 2 << 10 : 2 << 20 }

  /// Whether the method's messages go ahead of those that are waiting for room.
  var isUrgent: Bool { self == .keepLeaseAlive || self == .health }

  /// Whether the call waits for changes to the store for as long as they take.
  var awaitsChanges: Bool {
    switch self {
    case .watch, .lock, .campaign, .observe: true
    default: false
    }
  }

  /// Whether a node may be able to answer the call from its own state.
  var mayBeLocal: Bool { [.range, .transaction, .status, .members, .hash, .hashKV].contains(self) }

  /// Looks up a method by its JSON gateway path.
  package init?(jsonPath path: String) {
    guard let method = Self.methodsByJSONPath[path] else { return nil }
    self = method
  }

  private static let methodsByJSONPath: [String: EtcdMethod] = Dictionary(
    uniqueKeysWithValues: allCases.flatMap { method in method.jsonPaths.map { ($0, method) } }
  )

  private var jsonPaths: [String] {
    switch self {
    case .range: ["/v3/kv/range"]
    case .put: ["/v3/kv/put"]
    case .deleteRange: ["/v3/kv/deleterange"]
    case .transaction: ["/v3/kv/txn"]
    case .compact: ["/v3/kv/compaction"]
    case .watch: ["/v3/watch"]
    case .grantLease: ["/v3/lease/grant"]
    case .revokeLease: ["/v3/lease/revoke", "/v3/kv/lease/revoke"]
    case .keepLeaseAlive: ["/v3/lease/keepalive"]
    case .leaseTimeToLive: ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"]
    case .leases: ["/v3/lease/leases", "/v3/kv/lease/leases"]
    case .members: ["/v3/cluster/member/list"]
    case .alarm: ["/v3/maintenance/alarm"]
    case .status: ["/v3/maintenance/status"]
    case .defragment: ["/v3/maintenance/defragment"]
    case .hash: ["/v3/maintenance/hash"]
    case .hashKV: ["/v3/maintenance/hashkv"]
    case .snapshot: ["/v3/maintenance/snapshot"]
    case .moveLeader: ["/v3/maintenance/transfer-leadership"]
    case .authenticationStatus: ["/v3/auth/status"]
    case .authenticate: ["/v3/auth/authenticate"]
    case .lock: ["/v3/lock/lock"]
    case .unlock: ["/v3/lock/unlock"]
    case .campaign: ["/v3/election/campaign"]
    case .proclaim: ["/v3/election/proclaim"]
    case .leader: ["/v3/election/leader"]
    case .observe: ["/v3/election/observe"]
    case .resign: ["/v3/election/resign"]
    case .health, .watchHealth, .rangeStream: []
    }
  }

  /// The protobuf type names of the request and response, for a method of the JSON gateway.
  var messageTypes: (request: String, response: String) {
    switch self {
    case .compact: return ("CompactionRequest", "CompactionResponse")
    case .observe: return ("LeaderRequest", "LeaderResponse")
    default:
      let name = rawValue.split(separator: "/").last.map(String.init) ?? ""
      return (name + "Request", name + "Response")
    }
  }

  /// A state machine for a new call to this method.
  var call: any EtcdCall {
    switch self {
    case .range: RangeCall()
    case .rangeStream: RangeStreamCall()
    case .put: WriteCalls.put
    case .deleteRange: DeleteRangeCall()
    case .transaction: TransactionCall()
    case .compact: WriteCalls.compact
    case .watch: WatchCall()
    case .grantLease: LeaseCalls.grant
    case .revokeLease: LeaseCalls.revoke
    case .keepLeaseAlive: KeepAliveCall()
    case .leaseTimeToLive: TimeToLiveCall()
    case .leases: LeaseListCall()
    case .members: ClusterCalls.members
    case .alarm: AlarmCall()
    case .defragment: ClusterCalls.noOp
    case .snapshot: SnapshotCall()
    case .status: ClusterCalls.status
    case .hash: HashCall(isHashKV: false)
    case .hashKV: HashCall(isHashKV: true)
    case .moveLeader: ClusterCalls.moveLeader
    case .authenticationStatus: ClusterCalls.authStatus
    case .authenticate: AuthenticateCall()
    case .lock: AcquireCall(isElection: false)
    case .unlock: LockCalls.unlock
    case .campaign: AcquireCall(isElection: true)
    case .proclaim: LockCalls.proclaim
    case .leader: LeaderCall(isStreaming: false)
    case .observe: LeaderCall(isStreaming: true)
    case .resign: LockCalls.resign
    case .health: HealthCall(isStreaming: false)
    case .watchHealth: HealthCall(isStreaming: true)
    }
  }
}

extension EtcdError {
  /// Returns the `UNIMPLEMENTED` error, which clients treat as a sign of an older server version.
  static func unknownMethod(_ path: String) -> EtcdError {
    if let method = UnsupportedMethod(path: path) { return method.error }
    // Truncate the path, because a one-byte HPACK index can repeat it in every request.
    let parts = Array(path.utf8.prefix(96)).split(separator: UInt8(ascii: "/"), maxSplits: 1)
    let service = String(decoding: parts.first ?? [], as: UTF8.self)
    let method = String(decoding: parts.dropFirst().first ?? [], as: UTF8.self)
    return EtcdError(.unimplemented, "unknown method \(method) for service \(service)")
  }
}
