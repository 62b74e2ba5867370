import RoostBase
import RoostCLI
import Testing

@testable import kvctl

@Suite struct EndpointListTests {
  @Test(arguments: [
    ("h:1", "h:1"), ("h", "h:7401"), ("10.0.0.1", "10.0.0.1:7401"), ("http://h:1", "h:1"),
    ("HTTPS://h/", "h:7401"), ("[::1]", "[::1]:7401"), ("::1", "[::1]:7401"),
    ("http://[::1]:2/", "[::1]:2"), ("unix:/a b", "unix:/a b"), ("unix:///a", "unix:/a"),
    // The client rejects these, and its error should quote what the user typed.
    ("http://h/v3", "http://h/v3"), ("redis://h", "redis://h"), ("7401", "7401"),
  ])
  func normalizesAddress(text: String, address: String) {
    #expect(EndpointList("\(text), \(text),").addresses == [address, address])
  }

  @Test func rejectsHTTPSWithoutTLS() throws {
    #expect(throws: UsageError.self) { try EndpointList("a,https://b").validate(usesTLS: false) }
    try EndpointList("a,https://b").validate(usesTLS: true)
  }
}
