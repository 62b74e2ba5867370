import Foundation
import RoostBase
import TestSupport
import Testing

/// Tests that the OpenAPI document and the router agree on paths, methods, and parameter names.
///
/// `Tests/Interop/openapi.py` checks the responses against the document's schemas.
@Suite struct OpenAPITests {
  private let document: JSON
  /// The documented paths, without their trailing variable, and their path items.
  private let paths: [(prefix: String, hasVariable: Bool, item: JSON)]

  init() throws {
    var server = CodecTestServer()
    server.enableAuth(rules: [])
    document = try JSON(decoding: Array(server.sendRequest("GET /v1/openapi.json").body.utf8))
    paths = Self.members(of: document["paths"]).map {
      (String($0.name.prefix { $0 != "{" }), $0.name.hasSuffix("}"), $0.value)
    }
  }

  private static func members(of json: JSON?) -> [JSON.Member] {
    if case .object(let members)? = json { members } else { [] }
  }

  /// Returns the concatenated source of the HTTP module.
  private func source() throws -> String {
    let directory = repositoryRoot.appending(path: "Sources/Frontends/HTTP")
    return try FileManager.default.subpathsOfDirectory(atPath: directory.path)
      .filter { $0.hasSuffix(".swift") }
      .map { try String(contentsOf: directory.appending(path: $0), encoding: .utf8) }.joined()
  }

  @Test func documentsEveryRoute() throws {
    let literals = try source().matches(of: #/"(/(?:[a-z][a-z0-9/.]*)?)["\\]/#)
    let routes = Set(literals.map { String($0.output.1) })
    #expect(routes.isSuperset(of: ["/v1/keys/", "/v1/txn", "/readyz/", "/v1/openapi.json"]))
    for route in routes {
      let isDocumented = paths.contains {
        $0.prefix == route || route.hasSuffix("/") && $0.prefix.hasPrefix(route)
          || $0.hasVariable && route.hasPrefix($0.prefix)
      }
      #expect(isDocumented, "\(route) is missing from openapi.json")
    }
  }

  @Test func documentsEveryQueryParameter() throws {
    let names = try source().matches(of: #/target\.take[A-Za-z]*\("([a-z-]+)"\)/#)
    #expect(names.count > 20)
    let text = String(decoding: document.encoded(), as: UTF8.self)
    for name in Set(names.map(\.output.1)) {
      #expect(text.contains(#""name":"\#(name)","in":"query""#), "\(name) is missing")
    }
  }

  @Test func documentsExactlyMethodsThatEachPathAllows() {
    let variables = ["/readyz/": "non_learner", "/dashboard/": "main.js"]
    // The etcd module serves `/version`. Without a key, `/v1/keys/` can only be listed.
    for (prefix, hasVariable, item) in paths
    where hasVariable || !["/version", "/v1/keys/"].contains(prefix) {
      var server = CodecTestServer()
      let path = prefix + (hasVariable ? variables[prefix] ?? "1" : "")
      let response = server.send("OPTIONS \(path) HTTP/1.1\nHost: localhost\n\n")
      let header = response.firstMatch(of: #/Allow: ([A-Z, ]+)/#)?.output.1 ?? ""
      let allowed = Set(header.lowercased().components(separatedBy: ", "))
      let documented = Set(Self.members(of: item).map(\.name)).subtracting(["parameters"])
      #expect(allowed.subtracting(["head", "options"]) == documented, "\(path)")
    }
  }
}
