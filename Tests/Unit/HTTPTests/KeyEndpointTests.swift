import RoostBase
import RoostWire
import TestSupport
import Testing

/// Tests that `/v1/keys` and `/v1/txn` reject invalid requests without running a command.
@Suite struct KeyEndpointTests {
  @Test(arguments: [
    "PUT /v1/keys/a?tll=30s", "PUT /v1/keys/a?ttl=soon", "PUT /v1/keys/a?ttl=1s&ttl=2s",
    "PUT /v1/keys/a?ttl=1s&lease=1", "PUT /v1/keys/a?lock=b", "GET /v1/keys/",
    "GET /v1/keys/a?json", "GET /v1/keys/a?list", "GET /v1/watch?key=a&prefix=a",
    "GET /v1/keys?prefix=a&limit=0", "GET /v1/keys/a?revision=x",
  ])
  func rejectsInvalidParametersWithoutSideEffects(line: String) {
    var server = CodecTestServer()
    let response = server.sendRequest(line)
    #expect(response.status == "400 Bad Request")
    #expect(response.body.contains("\"outcome\":\"notExecuted\""))
    #expect(server.requestCount == 0 && !server.isClosed)
  }

  @Test(arguments: [
    "", "[]", #"{"when":[]}"#, #"{"if":1}"#, #"{"then":[{}]}"#, #"{"then":["put a b"]}"#,
    #"{"then":[{"op":"put","key":"a"}]}"#, #"{"then":[{"op":"get","key":"a","value":"b"}]}"#,
    #"{"then":[{"op":"burn","key":"a"}]}"#, #"{"then":[{"op":"deletePrefix"}]}"#,
    #"{"if":[{"check":"version","key":"a","operator":"about","number":1}]}"#,
    #"{"if":[{"check":"present","key":"a","operator":"notEqual"}]}"#,
    #"{"then":[{"op":"increment","key":"a","amount":1.5}]}"#,
    #"{"then":[{"op":"put","key":null,"value":"b"}]}"#,
  ])
  func rejectsMalformedTransaction(body: String) {
    var server = CodecTestServer()
    let response = server.sendRequest("POST /v1/txn", body: body)
    #expect(response.status == "400 Bad Request", "\(response.body)")
    #expect(server.requestCount == 0)
  }

  @Test func rejectsOversizedKeysAndValues() {
    var server = CodecTestServer()
    let oversizedKey = String(repeating: "k", count: 8193)
    #expect(
      server.sendRequest("PUT /v1/keys/\(oversizedKey)", body: "x").status == "400 Bad Request"
    )
    let oversizedValue = String(repeating: "v", count: CommandLimits.valueByteCount + 1)
    #expect(
      server.sendRequest("PUT /v1/keys/a", body: oversizedValue).status == "413 Content Too Large"
    )
    for operation in [
      #"{"op":"put","key":"\#(oversizedKey)","value":"x"}"#,
      #"{"op":"put","key":"a","value":"\#(oversizedValue)"}"#,
    ] {
      #expect(
        server.sendRequest("POST /v1/txn", body: "{\"then\":[\(operation)]}").status
          == "400 Bad Request"
      )
    }
    #expect(server.requestCount == 0)
  }
}
