import Foundation
import RoostBase
import RoostReports
import RoostWire
import TestSupport
import Testing

/// Tests that the OpenAPI document and the router agree on paths, methods, and parameter names.
///
/// `CodecTestServer.sendRequest` checks the responses of every test against the document's schemas.
@Suite struct OpenAPITests {
  private let document: JSON
  /// The documented paths, without their trailing variable, and their path items.
  private let paths: [(prefix: String, hasVariable: Bool, item: JSON)]

  init() throws {
    var server = CodecTestServer()
    server.enableAuth(rules: [])
    document = try JSON(decoding: Array(server.sendRequest("GET /v1/openapi.json").body.utf8))
    paths = OpenAPISchema.members(of: document["paths"]).map {
      (String($0.name.prefix { $0 != "{" }), $0.name.hasSuffix("}"), $0.value)
    }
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
    let names = try source().matches(of: #/(?:target\.take[A-Za-z]*|takeFlag)\("([A-Za-z]+)"/#)
    #expect(names.count > 20)
    let text = String(decoding: document.encoded(), as: UTF8.self)
    for name in Set(names.map(\.output.1)) {
      #expect(text.contains(#""name":"\#(name)","in":"query""#), "\(name) is missing")
    }
  }

  @Test func documentsExactlyMethodsThatEachPathAllows() {
    let variables = ["/readyz/": "non_learner", "/dashboard/": "main.js"]
    // The etcd module serves `/version`.
    for (prefix, hasVariable, item) in paths where prefix != "/version" {
      var server = CodecTestServer()
      let path = prefix + (hasVariable ? variables[prefix] ?? "1" : "")
      let response = server.send("OPTIONS \(path) HTTP/1.1\nHost: localhost\n\n")
      let header = response.firstMatch(of: #/Allow: ([A-Z, ]+)/#)?.output.1 ?? ""
      let allowed = Set(header.lowercased().components(separatedBy: ", "))
      let documented = Set(OpenAPISchema.members(of: item).map(\.name)).subtracting(["parameters"])
      #expect(allowed.subtracting(["head", "options"]) == documented, "\(path)")
    }
  }

  @Test func everyResponseContentHasSchema() {
    let operations = paths.flatMap { OpenAPISchema.members(of: $0.item) }
    let responses =
      operations.map { $0.value["responses"] } + [document["components"]?["responses"]]
    for response in responses.flatMap(OpenAPISchema.members) {
      for content in OpenAPISchema.members(of: response.value["content"]) {
        #expect(content.value["schema"] != nil, "\(content.name)")
      }
    }
  }

  /// A generated client rejects a response that has a value outside of an `enum`.
  @Test func onlyRequestsHaveClosedEnums() {
    let operations = paths.flatMap { OpenAPISchema.members(of: $0.item) }
    let schemas = OpenAPISchema.members(of: document["components"]?["schemas"])
    let responses =
      operations.map { $0.value["responses"] } + [document["components"]?["responses"]]
    let closed = (schemas + responses.flatMap(OpenAPISchema.members)).filter {
      String(decoding: $0.value.encoded(), as: UTF8.self).contains(#""enum":"#)
    }
    #expect(closed.map(\.name) == ["Condition", "Operation"])
  }

  @Test func listsEveryProblemCode() {
    let codes = OpenAPISchema.elements(of: OpenAPISchema.named("ProblemCode")?["x-extensible-enum"])
    #expect(codes == Problem.Code.allCases.map { JSON.string($0.rawValue) })
  }

  @Test(arguments: [
    #"{"revision":1,"version":1,"extra":1}"#, #"{"revision":1}"#, #"{"revision":1,"version":"1"}"#,
  ])
  func schemaCheckRejectsMismatch(text: String) throws {
    let value = try JSON(decoding: Array(text.utf8))
    let differences = OpenAPISchema.differences(
      between: value,
      and: OpenAPISchema.named("PutResult")
    )
    #expect(differences.count == 1)
  }

  /// Finds the optional fields that no test's response happens to contain.
  @Test func documentsEveryFieldInSource() throws {
    let reports = try [
      "Diagnosis+JSON", "JSONReport", "MemberList", "NodeReport", "Problem", "RequestRates",
    ].map {
      let file = repositoryRoot.appending(path: "Sources/API/Reports/\($0).swift")
      return try String(contentsOf: file, encoding: .utf8)
    }
    let names = try (source() + reports.joined()).matches(of: #/[^\w]\(\s*"([a-z]\w*)",/#)
    #expect(names.count > 100)
    let text = String(decoding: document.encoded(), as: UTF8.self)
    for name in Set(names.map(\.output.1)) {
      #expect(text.contains(#""\#(name)":{"#), "\(name) is missing")
    }
  }

  @Test(arguments: [[0, 1, 2], [0, 1], [0]], ["status", "members", "live"])
  func describesClusterWithFailedNodes(responding: [Int], path: String) {
    var server = CodecTestServer()
    var nodes = responding.map { server.cluster.nodes[$0] }
    var sample = NodeSample()
    sample.writes = 1
    sample.errors = 1
    nodes[0].samples = [sample]
    server.cluster = ClusterStatus(responder: NodeID(1), nodes: nodes)
    #expect(server.sendRequest("GET /v1/" + path).status == "200 OK")
  }
}
