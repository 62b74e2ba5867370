import RoostWire

extension LedgerScenario {
  private static func request(_ line: String, _ body: String = "") -> [UInt8] {
    let headers = "Host: localhost\r\nContent-Length: \(body.utf8.count)"
    return Array("\(line) HTTP/1.1\r\n\(headers)\r\n\r\n\(body)".utf8)
  }

  static var http: [Self] { waitingExchanges + responses + gateway }

  private static var waitingExchanges: [Self] {
    let key = "k".times(7000)
    let name = "k".times(1000)
    let lines = [
      "GET /v1/keys/\(key)", "GET /v1/keys?prefix=\(key)", "GET /v1/tree?prefix=\(key)",
      "GET /v1/search?contains=\(name)", "GET /v1/watch?prefix=\(key)",
      "POST /v1/locks/\(name)?label=a",
      "DELETE /v1/holders/\(name)", "GET /v1/locks?after=\(name)", "GET /v1/whoami", "GET /v1/live",
      "GET /v1/status", "GET /health", "GET /metrics",
    ]
    return lines.map {
      Self("\($0.prefix(24))", kilobytes: 20, clients: 20, [.send(request($0))]).withoutLeader
    }
  }

  private static var responses: [Self] {
    let upload = request("PUT /v1/keys/k", "v".times(600_000))
    let lists = #"{"then":[\#(#"{"op":"list","prefix":"k"},"#.times(40)){"op":"get","key":"k"}]}"#
    let gets = #"{"then":[\#(#"{"op":"get","key":"k"},"#.times(3000)){"op":"get","key":"k"}]}"#
    let locks = (0..<100).flatMap { request("POST /v1/locks/\("k".times(990))\($0)") }
    let watch: [Action] = [.send(request("GET /v1/watch")), .read(0)]
    return [
      Self("HTTP upload", kilobytes: 580, .sendingPartly(upload)),
      Self("HTTP write", kilobytes: 580, [.send(upload)]).withoutLeader,
      Self("HTTP transaction", kilobytes: 300, [.send(request("POST /v1/txn", gets))])
        .withoutLeader,
      Self("HTTP value", kilobytes: 580, .readingPartly(600_000, after: request("GET /v1/keys/k")))
        .after(.put("k", byteCount: 600_000)),
      Self(
        "HTTP fragments",
        kilobytes: 100,
        .readingPartly(60_000, after: request("GET /v1/keys?limit=500&values=true"))
      )
      .after(.puts("k".times(33), count: 500, byteCount: 33)),
      Self(
        "HTTP deferred results",
        kilobytes: 1000,
        [.read(0), .send(request("POST /v1/txn", lists))]
      )
      .after(.puts("k", count: 400)),
      Self("HTTP locks", kilobytes: 150, [.send(request("GET /v1/locks"))]).after(requests: locks),
      Self("HTTP search", kilobytes: 100, [.send(request("GET /v1/search?contains=ka&limit=500"))])
        .after(.puts("ka", count: 490), .puts("kb", count: 2000)),
      Self("HTTP tree", kilobytes: 100, [.send(request("GET /v1/tree?limit=500"))])
        .after(.puts("ka", count: 490), .puts("kb/", count: 500), .puts("kc/", count: 500)),
      Self(
        "HTTP tiny events",
        kilobytes: 300,
        watch + [
          .events(.event(for: [1], key: "k".times(8000)), count: 34),
          .events(.event(for: [1], changeCount: 0), count: 8000),
        ]
      ),
      Self(
        "HTTP large event",
        kilobytes: 600,
        watch + [.events(.event(for: [1], changeCount: 5000), count: 1)]
      ),
    ]
  }

  private static var gateway: [Self] {
    let range = request("POST /v3/kv/range", #"{"key":"aw=="}"#)
    let nested = request("POST /v3/kv/txn", "[[[[[[[[0]]]]]]]]".times(3000))
    let watches = request("POST /v3/watch", #"{"create_request":{"key":"aw=="}}"#.times(1000))
    return [
      Self("gateway response", kilobytes: 580, .readingPartly(800_000, after: range))
        .after(.put("k", byteCount: 600_000)),
      Self("gateway request", kilobytes: 1000, [.send(nested)]),
      Self(
        "gateway stream",
        kilobytes: 300,
        [
          .read(0), .send(watches),
          .events(.event(for: [1 << 32 | 1], changeCount: 6000), count: 2),
        ]
      ),
    ]
  }
}
