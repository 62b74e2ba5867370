import Foundation
import RoostBase
import RoostWire
import TestSupport
import Testing

/// Tests the dashboard's files and the endpoints that exist for it.
///
/// `Tests/System/clients/dashboard` tests the page itself.
@Suite struct DashboardTests {
  private static let asApp = "Authorization: Bearer app"
  private static let asRoot = "Authorization: Bearer root"

  private var server = CodecTestServer()

  private mutating func get(_ path: String, _ headers: String...) throws -> JSON {
    let response = server.sendRequest("GET " + path, headers)
    try #require(response.status.hasPrefix("200"), "\(path): \(response)")
    return try JSON(decoding: Array(response.body.utf8))
  }

  /// Returns the elements of an array as text, or one field of each element.
  private static func texts(_ array: JSON?, _ field: String? = nil) -> [String] {
    guard case .array(let elements)? = array else { return [] }
    return elements.compactMap { element in (field.map { element[$0] } ?? element)?.bytes }
      .map { String(decoding: $0, as: UTF8.self) }
  }

  /// Follows a list's cursor, and returns one field of each item, grouped by response.
  private mutating func pages(
    of path: String,
    cursor: String,
    _ list: String,
    _ field: String
  ) throws -> [[String]] {
    var pages: [[String]] = []
    var suffix: String = ""
    while true {
      let page = try get(path + suffix, Self.asRoot)
      pages.append(Self.texts(page[list], field))
      guard let next = page["next"]?.bytes else { return pages }
      suffix = "&\(cursor)=" + String(decoding: next, as: UTF8.self)
    }
  }

  @Test mutating func servesEveryAssetWithoutAuthentication() throws {
    server.enableAuth(rules: [])
    let directory = repositoryRoot.appending(path: "Sources/Frontends/CAssets/Assets/Dashboard")
    let names = try FileManager.default.contentsOfDirectory(atPath: directory.path)
    #expect(names.contains("index.html"))
    for name in names {
      let text = try String(contentsOf: directory.appending(path: name), encoding: .utf8)
      let path = name == "index.html" ? "/" : "/dashboard/" + name
      let response = server.send("GET \(path) HTTP/1.1\nHost: localhost\n\n")
      #expect(response.utf8.reversed().starts(with: text.utf8.reversed()), "\(name) is outdated")
      #expect(response.contains("Content-Security-Policy: default-src 'none'; script-src 'self';"))
      #expect(response.contains("trusted-types 'none'") && !response.contains("'unsafe-"))
      for forbidden in ["innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "https://"] {
        #expect(!text.contains(forbidden), "\(name) must not contain \(forbidden)")
      }
    }
    let unknown = server.sendRequest("GET /dashboard/../v1/status")
    #expect(unknown.status.hasPrefix("401"))
  }

  @Test(arguments: [
    ("contains=MAILER", ["config/Mailer", "mailer"]), ("contains=aab", ["aaab", "abaabab"]),
    ("contains=abab", ["abaabab"]), ("contains=mailers", []), ("leased", ["temp"]),
    ("contains=a&from=b", ["config/Mailer", "mailer"]),
  ])
  mutating func searchFindsMatchingKeys(query: String, expected: [String]) throws {
    for key in ["aaab", "abaabab", "config/Mailer", "mailer"] { server.put(key, "mailers") }
    _ = server.sendRequest("PUT /v1/keys/temp?ttl=1h")
    let page = try get("/v1/search?" + query)
    #expect(Self.texts(page["keys"], "key") == expected && page["next"] == nil)
  }

  @Test(.slow) mutating func searchResumesAfterResultAndScanLimits() throws {
    server.enableAuth(rules: [])
    // Long keys fill the pages that one request may read.
    let padding = String(repeating: "x", count: 8000)
    for index in 100..<400 { server.put("k/\(index)-\(padding)", "") }
    for key in ["k/0-needle", "k/2-needle", "k/9-needle", "l/needle"] { server.put(key, "") }
    let scan = try pages(of: "/v1/search?prefix=k/&contains=needle", cursor: "from", "keys", "key")
    #expect(scan == [["k/0-needle", "k/2-needle"], ["k/9-needle"]])
    let single = try pages(of: "/v1/search?contains=needle&limit=1", cursor: "from", "keys", "key")
    #expect(single == [["k/0-needle"], ["k/2-needle"], ["k/9-needle"], ["l/needle"]])
  }

  @Test mutating func whoamiIncludesInheritedRules() throws {
    server.run(.user(.set(Array("base".utf8), [.read([0xFF])])))
    server.run(.user(.set(Array("team".utf8), [.write([])])))
    server.enableAuth(rules: ["inherit team", "inherit base"])
    let caller = try get("/v1/whoami", Self.asApp)
    #expect(caller["authEnabled"] == .bool(true) && caller["user"] == .string("app"))
    let rules = Self.texts(caller["rules"]).sorted()
    #expect(rules == ["inherit base", "inherit team", "read \u{FFFD}", "write"])
    let binaryRule = JSON(bytes: Array("read ".utf8) + [0xFF]).encoded()
    #expect(caller.encoded().firstRange(of: binaryRule) != nil)
    let anonymous = server.sendRequest("GET /v1/whoami")
    #expect(anonymous.status.hasPrefix("401"))
  }

  @Test mutating func listsUsersOnlyForAdmins() throws {
    server.enableAuth(rules: ["monitor"])
    let names = try pages(of: "/v1/users?limit=1", cursor: "after", "users", "user")
    #expect(names.flatMap(\.self) == ["admin", "app"])
    let denied = server.sendRequest("GET /v1/users", Self.asApp)
    #expect(denied.status.hasPrefix("403"))
  }

  @Test mutating func listsLeasesOnlyWithMonitorRule() throws {
    for id: UInt64 in [7, 9, .max] { server.run(.grantNamedLease(id: id, ttl: 60_000)) }
    server.enableAuth(rules: ["read"])
    let ids = try pages(of: "/v1/leases?limit=2", cursor: "after", "leases", "lease")
    #expect(ids.flatMap(\.self).sorted() == ["\(UInt64.max)", "7", "9"])
    let denied = server.sendRequest("GET /v1/leases", Self.asApp)
    #expect(denied.status.hasPrefix("403"))
  }

  @Test(arguments: ["ttl=1h", "lease=7"])
  mutating func writerKeepsAndReadsAnotherUsersExpiration(parameter: String) throws {
    server.run(.grantNamedLease(id: 7, ttl: 3_600_000))
    _ = server.sendRequest("PUT /v1/keys/a?" + parameter)
    server.enableAuth(rules: ["write a"])
    let before = try get("/v1/entries/a", Self.asApp)
    _ = server.sendRequest("PUT /v1/keys/a?keepTtl", Self.asApp, body: "new")
    let after = try get("/v1/entries/a", Self.asApp)
    #expect(after["value"] == .string("new") && after["lease"] == before["lease"])
    let id = String(decoding: try #require(after["lease"]?.bytes), as: UTF8.self)
    let lease = try get("/v1/leases/\(id)?limit=0", Self.asApp)
    #expect(lease["ttlSeconds"] == .number(3600))
    let keys = server.sendRequest("GET /v1/leases/\(id)", Self.asApp)
    #expect(keys.status.hasPrefix("403"))
    let ambiguous = server.sendRequest("PUT /v1/keys/a?keepTtl&" + parameter, Self.asApp)
    #expect(ambiguous.status.hasPrefix("400"))
  }
}
