import RoostBase
import RoostWire

extension LedgerScenario {
  private static var hello: Action { .send(Hello(role: .client, cluster: .zero).encoded()) }

  private static func watches(_ count: UInt64, key: (UInt64) -> String) -> Action {
    .send(
      (0..<count).flatMap { id -> [UInt8] in
        let range = KeyRange(prefix: Array(key(id).utf8))
        return .frame(.watch, id + 1, WatchRequest(watch: id, range: range).encoded())
      }
    )
  }

  static var native: [Self] {
    let upload = [UInt8].frame(.request, 1, [UInt8](repeating: 0, count: 600_000))
    let replay = WatchRequest(watch: 1, range: KeyRange(prefix: [107]), start: Revision(1))
    let cancellations = (1..<128).flatMap {
      [UInt8].frame(.cancelWatch, 1, [$0, 0, 0, 0, 0, 0, 0, 0])
    }
    // Each connection takes over the routes of the one before.
    let routes = (1...500 as ClosedRange<UInt64>).flatMap { id -> [UInt8] in
      .frame(.request, 1, SessionID(id << 32).encoded() + SequenceNumber(1).encoded())
    }
    return [
      Self("idle connections", kilobytes: 60, clients: 100, [hello]),
      Self("native upload", kilobytes: 580, [hello] + .sendingPartly(upload)),
      Self("native reply", kilobytes: 580, [hello] + .readingPartly(600_000, after: .gets("k")))
        .after(.put("k", byteCount: 600_000)),
      Self(
        "deferred queries",
        kilobytes: 300,
        [hello] + .readingPartly(900_000, after: .gets("k", count: 1000))
      )
      .after(.put("k", byteCount: 1000)),
      Self(
        "native events",
        kilobytes: 80,
        [hello] + .readingPartly(80_000, after: .frame(.watch, 1, replay.encoded()))
      )
      .after(.puts("k", count: 2000)),
      Self("short watches", kilobytes: 300, [hello, watches(1000) { "\($0)" }]),
      Self("long watches", kilobytes: 700, [hello, watches(50) { "k".times(8000) + "\($0)" }]),
      Self(
        "canceled watches",
        kilobytes: 60,
        clients: 60,
        [hello, watches(128) { _ in "k" }, .send(cancellations), .waitOneSecond]
      ),
      Self(
        "moved session routes",
        kilobytes: 50,
        clients: 30,
        [hello, .waitOneSecond, .send(routes), .waitOneSecond]
      ).withoutLeader,
    ]
  }
}
