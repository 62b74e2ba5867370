import RoostBase
import RoostHTTP
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests `/v1/txn` responses that are too large for one native reply.
@Suite struct TransactionStreamTests {
  private static let list = #"{"op":"list","prefix":"k"}"#

  private var server = CodecTestServer(routes: [])
  private let value = String(repeating: "v", count: 20_000)

  init() {
    var limits = StateLimits()
    limits.pageKeys = 2
    limits.replyBytes = 30_000
    server.state = ReplicatedState(limits: limits)
    server.enableAuth(rules: ["write k"])
    for index in 1...5 { server.put("k\(index)", value) }
  }

  private mutating func transact(_ steps: String...) -> String {
    let body = #"{"then":[\#(steps.joined(separator: ","))]}"#
    return server.sendRequest("POST /v1/txn", "Authorization: app", body: body).body
  }

  private func results(in body: String) throws -> [JSON] {
    let lines = Array(body.utf8).split(separator: 13).map { $0.drop { $0 == 10 } }
    let chunks = lines.indices.filter { $0 % 2 == 1 }.flatMap { lines[$0] }
    OpenAPISchema.check(String(decoding: chunks, as: UTF8.self), "200", to: "POST /v1/txn")
    guard case .array(let results)? = try JSON(decoding: chunks)["results"] else { return [] }
    return results
  }

  @Test mutating func streamsEachResultAsOfItsStep() throws {
    let body = transact(
      #"{"op":"put","key":"k3","value":"new"}"#,
      #"{"op":"get","key":"k1"}"#,
      Self.list,
      #"{"op":"deletePrefix","prefix":"k"}"#,
      Self.list
    )
    let results = try results(in: body)
    try #require(results.count == 5)
    guard case .array(let entries)? = results[2]["keys"] else { return #expect(Bool(false)) }
    #expect(results[1]["entry"]?["value"] == .string(value) && results[4]["keys"] == .array([]))
    #expect(
      entries.map { $0["value"] } == [value, value, "new", value, value].map { JSON.string($0) }
    )
    #expect(body.hasSuffix("0\r\n\r\n") && !server.isClosed)
  }

  @Test mutating func readOnlyTransactionSkipsLog() throws {
    let body = transact(Self.list)
    #expect(try results(in: body).count == 1 && server.requestCount == 0)
  }

  @Test mutating func failedPageTruncatesResponse() {
    server.commandAfterNextRead = .user(.set(Array("app".utf8), []))
    let body = transact(#"{"op":"put","key":"k0","value":"new"}"#, Self.list)
    #expect(server.isClosed && !body.hasSuffix("0\r\n\r\n"))
  }
}
