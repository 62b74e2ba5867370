import RoostClient
import Testing

@testable import kvctl

@Suite struct TargetTests {
  @Test func prefersExistingAdminSocketUnlessIdentityIsChosen() {
    var withToken = ClientConfiguration()
    var withTLS = ClientConfiguration()
    withToken.tokenFile = "token"
    withTLS.tls = ClientTLS(authority: "ca.pem")
    #expect(Target.prefers("/dev/null", over: ClientConfiguration()))
    #expect(!Target.prefers("/nowhere", over: ClientConfiguration()))
    #expect(!Target.prefers("/dev/null", over: withToken))
    #expect(!Target.prefers("/dev/null", over: withTLS))
  }
}
