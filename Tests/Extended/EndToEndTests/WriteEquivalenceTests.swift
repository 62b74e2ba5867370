import RoostClient
import ClusterSupport
import TestSupport
import Testing

/// A write leaves the same entry in every protocol, alone and in a transaction.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct WriteEquivalenceTests {
  private typealias State = WriteTarget.State

  /// A write, with all the ways to send it.
  ///
  /// In the text, `KEY` is the key and `LEASE` is the new lease. A protocol that is left out has no
  /// such write: etcd has no counters or TTLs, and Redis has no leases. Each protocol's writes are
  /// also sent in its transactions.
  private struct Row {
    /// Returns the entry after the write, where `nil` is a missing key.
    let result: (State?) -> State?
    var swift: ((ClusterClient, Key, LeaseID) async throws -> Void)?
    var request: ((inout TransactionRequest, Key, LeaseID) -> Void)?
    var atomically: ((inout Transaction, Key, LeaseID) -> Void)?
    var others: [WriteTarget.Write]
    /// Whether a missing key stays missing in etcd, which rejects `ignore_lease` for it.
    ///
    /// This is the only difference between the protocols.
    var etcdRequiresKey = false
  }

  private static func written(_ old: State?, _ value: String, _ lifetime: State.Lifetime?) -> State
  {
    State(value: value, version: (old?.version ?? 0) + 1, lifetime: lifetime ?? .unbounded)
  }

  /// Returns the row of a put, where a `lifetime` of `nil` is the key's own.
  private static func put(
    _ lifetime: State.Lifetime?,
    _ expiration: @escaping (LeaseID) -> Expiration,
    _ others: [WriteTarget.Write],
    etcdRequiresKey: Bool = false
  ) -> Row {
    Row(
      result: { written($0, "7", lifetime ?? $0?.lifetime) },
      swift: { try await $0.put($1, "7", expiration: expiration($2)) },
      request: { $0.put($1, "7", expiration: expiration($2)) },
      atomically: { $0.put($1, "7", expiration: expiration($2)) },
      others: others,
      etcdRequiresKey: etcdRequiresKey
    )
  }

  private let puts = [
    put(
      .unbounded,
      { _ in .unbounded },
      [
        .kvctl("put KEY 7"), .http("PUT"), .httpStep("'op':'put','value':'7'"),
        .etcd("'value':'Nw=='"), .redis("SET KEY 7"), .redis("MSET KEY 7"), .redis("GETSET KEY 7"),
      ]
    ),
    put(
      .newTTL,
      { _ in .time(.seconds(36_000)) },
      [
        .kvctl("put KEY 7 --ttl 10h"), .http("PUT", "?ttl=10h"),
        .httpStep("'op':'put','value':'7','ttl':'10h'"), .redis("SET KEY 7 EX 36000"),
        .redis("SETEX KEY 36000 7"), .redis("PSETEX KEY 36000000 7"),
      ]
    ),
    put(
      .newLease,
      { .lease($0) },
      [
        .kvctl("put KEY 7 --lease LEASE"), .http("PUT", "?lease=LEASE"),
        .httpStep("'op':'put','value':'7','lease':'LEASE'"),
        .etcd("'value':'Nw==','lease':'LEASE'"),
      ]
    ),
    put(
      nil,
      { _ in .kept },
      [
        .kvctl("put KEY 7 --keep-ttl"), .http("PUT", "?keepTtl"),
        .httpStep("'op':'put','value':'7','keepTtl':true"),
        .etcd("'value':'Nw==','ignore_lease':true"), .redis("SET KEY 7 KEEPTTL"),
        .redis("SETRANGE KEY 0 7"),
      ],
      etcdRequiresKey: true
    ),
  ]

  private let conditionalPuts = [
    Row(
      result: { $0 ?? written(nil, "7", .newTTL) },
      swift: { client, key, _ in
        _ = try await client.create(key, "7", expiration: .time(.seconds(36_000)))
      },
      others: [
        .kvctlCommand("put KEY 7 --if-absent --ttl 10h"),
        .kvctlCommand("txn 'if absent KEY' 'then put KEY 7 --ttl 10h'"),
        .http("PUT", "?ttl=10h", header: "If-None-Match: *"),
        .httpStep("'op':'put','value':'7','ttl':'10h'", check: "absent"),
        .redis("SET KEY 7 NX EX 36000"),
      ]
    ),
    Row(
      result: { $0.map { written($0, "7", .unbounded) } },
      request: { request, key, _ in
        request.require(.exists(key))
        request.put(key, "7")
      },
      others: [
        .kvctlCommand("put KEY 7 --if-present"), .http("PUT", header: "If-Match: *"),
        .httpStep("'op':'put','value':'7'", check: "present"), .redis("SET KEY 7 XX"),
      ]
    ),
  ]

  private let updates = [
    Row(
      result: { written($0, $0 == nil ? "2" : "7", $0?.lifetime) },
      swift: { client, key, _ in _ = try await client.add(2, to: key) },
      request: { request, key, _ in request.add(2, to: key) },
      atomically: { transaction, key, _ in transaction.add(2, to: key) },
      others: [
        .kvctl("incr KEY 2"), .httpStep("'op':'increment','amount':2"), .redis("INCRBY KEY 2"),
        .redis("DECRBY KEY -2"), .redis("INCRBYFLOAT KEY 2"),
      ]
    ),
    Row(
      result: { written($0, ($0?.value ?? "") + "7", $0?.lifetime) },
      swift: { client, key, _ in _ = try await client.append("7", to: key) },
      request: { request, key, _ in request.append("7", to: key) },
      others: [
        .kvctlCommand("txn 'then append KEY 7'"), .httpStep("'op':'append','value':'7'"),
        .redis("APPEND KEY 7"),
      ]
    ),
    Row(
      result: { written($0, $0?.value ?? "", $0?.lifetime) },
      swift: { client, key, _ in _ = try await client.append("", to: key) },
      others: [
        .httpStep("'op':'append','value':''"), .etcd("'ignore_value':true,'ignore_lease':true"),
        .redis("APPEND KEY ''"),
      ],
      etcdRequiresKey: true
    ),
    Row(
      result: { written($0, "7", $0?.lifetime) },
      swift: { client, key, _ in _ = try await client.raise(key, to: 7) },
      others: []
    ),
    Row(
      result: { $0.map { written($0, $0.value, .newTTL) } },
      others: [.redis("EXPIRE KEY 36000"), .redis("GETEX KEY EX 36000")]
    ),
    Row(
      result: { $0.map { written($0, $0.value, .newLease) } },
      others: [.etcd("'ignore_value':true,'lease':'LEASE'")]
    ),
    Row(
      result: { _ in nil },
      swift: { client, key, _ in _ = try await client.remove(key) },
      request: { request, key, _ in request.remove(key) },
      atomically: { transaction, key, _ in transaction.remove(key) },
      others: [
        .kvctl("rm KEY"), .http("DELETE"), .httpStep("'op':'delete'"), .etcdDelete,
        .redis("DEL KEY"), .redis("GETDEL KEY"),
      ]
    ),
  ]

  /// An update's expiration applies only to a new key, and only Swift has one.
  private let expiringUpdates = [
    Row(
      result: { written($0, $0 == nil ? "2" : "7", $0?.lifetime ?? .newLease) },
      swift: { _ = try await $0.add(2, to: $1, expiration: .lease($2)) },
      request: { $0.add(2, to: $1, expiration: .lease($2)) },
      others: []
    ),
    Row(
      result: { written($0, ($0?.value ?? "") + "7", $0?.lifetime ?? .newLease) },
      request: { $0.append("7", to: $1, expiration: .lease($2)) },
      others: []
    ),
  ]

  @Test(.slow) func writeLeavesSameEntryInEveryProtocol() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let client = try servers.client()
    let target = try await WriteTarget(servers)
    let key = Key(bytes: Array(WriteTarget.key.utf8))
    let lease = LeaseID(target.newLease)
    for (index, row) in (puts + conditionalPuts + updates + expiringUpdates).enumerated() {
      var ways = row.others.flatMap(target.ways)
      if let write = row.swift { ways.append(("Swift", { try await write(client, key, lease) })) }
      if let write = row.request {
        var request = TransactionRequest()
        write(&request, key, lease)
        ways.append(("TransactionRequest", { _ = try await client.perform(request) }))
      }
      if let write = row.atomically {
        ways.append(("atomically", { try await client.atomically { write(&$0, key, lease) } }))
      }
      for (name, write) in ways {
        for query in [nil, "", "?ttl=5h", "?lease=\(target.oldLease)"] {
          let old = try await target.reset(query)
          try await write()
          let isRejected = old == nil && row.etcdRequiresKey && name.contains("/v3/")
          let actual = try await target.state()
          let expected = isRejected ? nil : row.result(old)
          #expect(actual == expected, "row \(index), key '\(query ?? "missing")': \(name)")
        }
      }
    }
  }
}
