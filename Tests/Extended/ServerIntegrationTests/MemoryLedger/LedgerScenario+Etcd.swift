import RoostBase
@testable import RoostEtcd
import RoostWire

/// The frames of a gRPC client.
enum GRPCFrames {
  /// Returns the preface of a client whose streams each accept `window` bytes.
  static func preface(window: UInt32) -> [UInt8] {
    HTTP2Connection.preface + settings(window: window) + grant(1 << 30, to: 0)
  }

  static func settings(window: UInt32) -> [UInt8] {
    var bytes = [UInt8]()
    var setting = [0, 4] as [UInt8]
    setting.append(bigEndian: window)
    bytes.appendFrame(.settings, stream: 0, setting)
    return bytes
  }

  static func grant(_ byteCount: UInt32, to stream: UInt32 = 1) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrame(.windowUpdate, stream: stream, payload: byteCount)
    return bytes
  }

  /// Returns `count` calls that each send the same messages.
  static func calls(_ method: EtcdMethod, _ messages: [UInt8], count: UInt32 = 1) -> [UInt8] {
    var bytes = [UInt8]()
    var block = [0x83] as [UInt8]
    block.append(header: ":path", method.rawValue.utf8)
    block.append(header: "content-type", "application/grpc".utf8)
    block.append(header: "hasleader", "true".utf8)
    for index in 0..<count {
      bytes.appendFrame(.headers, flags: 4, stream: 2 * index + 1, block)
      bytes += data(messages, on: 2 * index + 1)
    }
    return bytes
  }

  static func data(_ body: [UInt8], on stream: UInt32 = 1) -> [UInt8] {
    var bytes: [UInt8] = []
    for start in stride(from: 0, to: body.count, by: 16_384) {
      bytes.appendFrame(.data, stream: stream, Array(body[start...].prefix(16_384)))
    }
    return bytes
  }

  static func message(_ fields: [UInt8]...) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendMessage { for field in fields { $0 += field } }
    return bytes
  }

  static func field(_ number: Int, _ parts: [UInt8]...) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(element: number, parts.flatMap(\.self))
    return bytes
  }

  static func field(_ number: Int, _ text: String) -> [UInt8] { field(number, Array(text.utf8)) }
}

extension LedgerScenario {
  static var etcd: [Self] {
    EtcdMethod.allCases.map(GRPCFrames.waitingCalls) + GRPCFrames.transport + GRPCFrames.ranges
      + GRPCFrames.streams + GRPCFrames.leasesAndLocks
  }
}

extension GRPCFrames {
  private static var stalled: LedgerScenario.Action { .send(preface(window: 0)) }
  private static var reading: LedgerScenario.Action { .send(preface(window: 1 << 30)) }

  /// Returns a scenario in which calls with large requests wait for a leader.
  fileprivate static func waitingCalls(of method: EtcdMethod) -> LedgerScenario {
    let key = "k".times(8000)
    let fields: [UInt8] =
      switch method {
      case .range, .rangeStream, .deleteRange: field(1, key) + field(2, key + "z") + [24, 1]
      case .put, .lock, .unlock, .leader, .observe: field(1, key)
      case .campaign: field(1, key) + field(3, key)
      case .transaction:
        field(1, field(3, "k"), field(7, "v"), field(64, "l")).times(200)
          + field(3, field(1, field(1, "k")))
      case .watch: field(1, field(1, key), field(2, "z"))
      case .proclaim, .resign: field(1, field(2, key))
      case .authenticate: field(1, "k".times(1000)) + field(2, "k".times(1000))
      case .compact, .grantLease, .revokeLease, .keepLeaseAlive, .leaseTimeToLive, .moveLeader:
        [8, 9]
      case .leases, .members, .alarm, .status, .defragment, .hash, .hashKV, .snapshot,
        .authenticationStatus, .health, .watchHealth:
        []
      }
    let request = calls(method, message(fields), count: 60)
    return LedgerScenario(
      "waiting \(method)",
      kilobytes: 4 + fields.count / 20,
      [stalled, .send(request)]
    ).withoutLeader
  }

  fileprivate static var transport: [LedgerScenario] {
    let get = calls(.range, message(field(1, "k")))
    var partial = [UInt8]()
    var indexed = [UInt8]()
    partial.appendFrame(.headers, stream: 1, [UInt8](repeating: 0, count: 16_000))
    indexed.appendFrame(.headers, flags: 4, stream: 1, [0x40, 1, 97, 1, 97].times(1000))
    indexed.appendFrame(.headers, flags: 4, stream: 3, [0xBE].times(1000))
    let upload = message(field(1, "k"), field(2, "v".times(1_000_000)))
    let renewals = message([8, 9], field(9, "v".times(1000))).times(1100)
    return [
      LedgerScenario(
        "gRPC response",
        kilobytes: 580,
        [stalled, .send(get), .send(grant(1)), .send(grant(300_000)), .send(grant(300_000))]
      )
      .after(.put("k", byteCount: 600_000)),
      LedgerScenario(
        "gRPC full socket",
        kilobytes: 580,
        [reading] + .readingPartly(600_000, after: get)
      )
      .after(.put("k", byteCount: 600_000)),
      LedgerScenario(
        "gRPC upload",
        kilobytes: 900,
        [stalled] + .sendingPartly(calls(.put, upload))
      ),
      LedgerScenario(
        "gRPC first bytes",
        kilobytes: 200,
        [stalled, .send(calls(.put, Array(upload.prefix(6)), count: 500))]
      ),
      LedgerScenario(
        "gRPC queued messages",
        kilobytes: 700,
        [stalled, .send(calls(.keepLeaseAlive, renewals))] + (0..<30).map { _ in .send(grant(600)) }
      ),
      LedgerScenario(
        "gRPC partial headers",
        kilobytes: 150,
        clients: 10,
        [stalled, .send(partial)]
      ),
      LedgerScenario("gRPC header tables", kilobytes: 150, clients: 10, [stalled, .send(indexed)]),
      LedgerScenario(
        "gRPC burst",
        kilobytes: 200,
        [
          stalled, .send(calls(.range, message(field(1, "k")), count: 500)),
          .send(settings(window: 999)),
        ]
      ),
    ]
  }

  fileprivate static var ranges: [LedgerScenario] {
    let range = field(1, "k") + field(2, "l")
    let byVersion = range + [48, 1]
    let byValue = range + [48, 4]
    let grants: [LedgerScenario.Action] = [1, 150_000, 150_000, 1 << 20].map { .send(grant($0)) }
    let small = field(2, field(1, field(1, "a"))).times(1000) + field(2, field(4)).times(4000)
    let lists: [(String, EtcdMethod, [UInt8])] = [
      ("range", .range, range), ("range stream", .rangeStream, range),
      ("sorted range", .range, byVersion),
      ("transaction response", .transaction, field(2, field(1, range)) + small),
      (
        "nested responses", .transaction, field(2, field(1, range)) + field(2, field(4)).times(9000)
      ),
    ]
    let sorts = calls(.transaction, message(field(2, field(1, byValue)).times(24)))
    return lists.map { name, method, fields in
      LedgerScenario(
        name,
        kilobytes: 100,
        [stalled, .send(calls(method, message(fields)))] + grants
      )
      .after(.puts("k", count: 2000, byteCount: 300))
    } + [
      LedgerScenario(
        "streamed keys of a large value",
        kilobytes: 40,
        [
          stalled,
          .send(calls(.rangeStream, message(field(1, "k".times(5000)), [64, 1]), count: 8)),
        ]
      ).after(.put("k".times(5000), byteCount: 600_000)),
      LedgerScenario(
        "tiny sorted entries",
        kilobytes: 500,
        [stalled, .send(calls(.range, message(byVersion)))]
      )
      .after(.puts("k", count: 4000)),
      LedgerScenario(
        "fetched values",
        kilobytes: 2000,
        [reading, .send(calls(.range, message(byVersion)))]
      ).after(.puts("ka", count: 15, byteCount: 99_000), .puts("kb", count: 15, byteCount: 99_000)),
      LedgerScenario("finished sorts", kilobytes: 600, [reading, .send(sorts)]).after(
        .put("k", byteCount: 600_000)
      ),
      LedgerScenario(
        "leader lookups",
        kilobytes: 600,
        [reading, .send(calls(.leader, message(field(1, "k")), count: 4))]
      )
      .after(.put("k/", byteCount: 600_000), .puts("k/", count: 2000)),
    ]
  }

  fileprivate static var streams: [LedgerScenario] {
    let create = message(field(1, field(1, "k")))
    let acrossCalls = (0..<100 as Range<UInt64>).map { (2 * $0 + 1) << 32 | 1 }
    let inOneCall = (1...100 as ClosedRange<UInt64>).map { 1 << 32 | $0 }
    let cancellations = (1..<100).flatMap { message(field(2, [8, $0])) }
    var resets: [UInt8] = []
    for index in 0..<500 as Range<UInt32> {
      resets.appendFrame(.reset, stream: 2 * index + 1, payload: 8)
    }
    let fragment = [UInt8].event(for: inOneCall, key: "k".times(8000), hasMore: true)
    return [
      LedgerScenario(
        "etcd watches",
        kilobytes: 300,
        [reading, .send(calls(.watch, create.times(1000))), .send(Array(resets.prefix(13)))]
      ),
      LedgerScenario(
        "reset calls",
        kilobytes: 200,
        [reading, .send(calls(.range, message(field(1, "k")), count: 500)), .send(resets)]
      ).withoutLeader,
      LedgerScenario(
        "queued events",
        kilobytes: 1000,
        [
          stalled, .send(calls(.watch, create, count: 100)),
          .events(.event(for: acrossCalls), count: 150),
        ]
      ),
      LedgerScenario(
        "partial revision",
        kilobytes: 700,
        [
          reading, .send(calls(.watch, create.times(100))), .events(fragment, count: 100),
          .send(data(cancellations)),
        ]
      ),
      LedgerScenario(
        "events before creation",
        kilobytes: 700,
        [reading, .send(calls(.watch, create)), .events(fragment, count: 100)]
      ).withoutLeader,
      LedgerScenario(
        "tiny responses",
        kilobytes: 100,
        [stalled, .send(calls(.keepLeaseAlive, message([8, 9]).times(250), count: 10))]
      ),
      LedgerScenario(
        "lock contenders",
        kilobytes: 400,
        [stalled, .send(calls(.lock, message(field(1, "k".times(8000)), [16, 9]), count: 60))]
      ).withoutLeader,
    ]
  }

  fileprivate static var leasesAndLocks: [LedgerScenario] {
    let leases = preface(window: 999) + calls(.grantLease, message([8, 99]), count: 3000)
    return [
      LedgerScenario(
        "lease list",
        kilobytes: 15,
        [stalled, .send(calls(.leases, message(), count: 2))]
      ).after(requests: leases),
      LedgerScenario(
        "renewals",
        kilobytes: 100,
        [reading, .stallDisk, .send(calls(.keepLeaseAlive, message([8, 9]), count: 200))]
      ).after(.grantNamedLease(id: 9, ttl: 60_000)),
      LedgerScenario(
        "lock waiters",
        kilobytes: 100,
        [reading, .send(calls(.lock, message(field(1, "k")), count: 100))]
      ).after(.put("k/")),
      LedgerScenario(
        "observers",
        kilobytes: 400,
        [reading, .send(calls(.observe, message(field(1, "k".times(8000))), count: 60))]
      ),
    ]
  }
}
