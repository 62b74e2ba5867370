import RoostBase
import RoostWire
import Testing

@testable import RoostSimulation

/// Tests the quota model with decisions that it must accept and reject.
@Suite struct QuotaModelTests {
  private static let put = Command.operation(.put(Put(key: [1], value: [2])))
  private static let rejection = Reply.failure(Failure(.storageQuotaExceeded))

  /// Returns the violation for a reply in a store with 10,000 bytes of keys and values.
  private static func violation(
    _ command: Command,
    _ reply: Reply,
    quota: UInt64,
    isRestricted: Bool = false
  ) -> String? {
    var status = StateStatus()
    status.keys = 10
    status.keyBytes = 10_000
    var model = QuotaModel()
    _ = model.observe(.configure(.storageQuota, quota), .done, isRestricted: false)
    model.beginEntry(byteCount: 50, before: status, after: status)
    return model.observe(command, reply, isRestricted: isRestricted)
  }

  @Test func acceptsRejectionOnlyNearQuota() {
    #expect(Self.violation(Self.put, Self.rejection, quota: 10_000) == nil)
    #expect(Self.violation(Self.put, Self.rejection, quota: 100_000) != nil)
    #expect(Self.violation(Self.put, Self.rejection, quota: 0) != nil)
  }

  @Test(arguments: [1000, 1001] as [UInt64])
  func acceptsOnlyQuotaThatMembersSupport(quota: UInt64) {
    var model = QuotaModel()
    _ = model.observe(.configure(.supportedQuota, 1000), .done, isRestricted: false)
    let replies = [Reply.failure(Failure(.invalidSetting)), .done]
    let areValid = replies.map {
      model.observe(.configure(.storageQuota, quota), $0, isRestricted: false) == nil
    }
    #expect(areValid == [quota > 1000, quota <= 1000])
  }

  @Test func detectsRejectedDelete() {
    let delete = Command.operation(.delete(Delete(key: [1])))
    #expect(Self.violation(delete, Self.rejection, quota: 1000) != nil)
  }

  @Test func detectsKeyCreatedOverQuota() {
    let created = Reply.written(WriteReply(revision: Revision(9), version: 1))
    #expect(Self.violation(Self.put, created, quota: 1000) != nil)
    #expect(Self.violation(Self.put, created, quota: 10_000) == nil)
    #expect(Self.violation(Self.put, created, quota: 10_000, isRestricted: true) != nil)
  }
}
