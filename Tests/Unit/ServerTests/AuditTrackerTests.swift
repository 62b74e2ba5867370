import RoostBase
import RoostReplica
import RoostWire
@testable import RoostServer
import Testing

@Suite struct AuditTrackerTests {
  private let client = ClientTicket(connection: 1, correlationID: 2)

  @Test(arguments: [false, true])
  func ignoresWritesUnlessWriteAuditingIsEnabled(auditsWrites: Bool) {
    var audits = AuditTracker(auditsWrites: auditsWrites)
    let put = Request(
      .oneShot(OneShotID(high: 1, low: 1), expiry: .zero),
      .operation(.put(Put(key: [97], value: [98])))
    )
    audits.audit(put.encoded().span, of: client)
    #expect(audits.takeRequest(for: client)?.subjects == (auditsWrites ? ["a"] : nil))
  }

  @Test func returnsAdminRequestOnceForMatchingTicket() {
    var audits = AuditTracker(auditsWrites: false)
    audits.audit(admin: AdminRequest.transferLeadership(NodeID(3)).encoded().span, of: client)
    #expect(audits.takeRequest(for: ClientTicket(connection: 9, correlationID: 2)) == nil)
    #expect(audits.takeRequest(for: client)?.action == "transfer leadership")
    #expect(audits.takeRequest(for: client) == nil)
  }

  @Test func auditRecordIncludesErrorAndTruncatedKeyList() {
    let request = AuditedRequest(action: "put", subjects: (1...10).map { "\($0)" })
    let line = AuditTracker.line(
      for: request,
      reply: Failure(.busy).encoded().span,
      client: client,
      user: Array("ann".utf8)
    )
    let text = String(decoding: line.members, as: UTF8.self)
    #expect(text.hasPrefix(#""user":"ann","action":"put""#))
    #expect(text.hasSuffix(#""8"],"more":2,"outcome":"busy""#))
  }
}
