import RoostBase
import RoostWire
import Testing

@testable import RoostStore

@Suite struct ReplyCacheTests {
  private let reply: [UInt8] = [1, 2, 3]

  private func key(expiry: UInt64, user: UInt64 = 0, isStandalone: Bool = false) -> OneShotKey {
    let id = OneShotID(high: isStandalone ? 1 << 63 : 0, low: 1)
    return OneShotKey(id: id, expiry: ClusterTime(expiry), user: UserID(user))
  }

  @Test(arguments: [false, true])
  func cacheKeyOmitsExpiryOnlyForStandaloneIDs(isStandalone: Bool) {
    var cache = ReplyCache()
    cache.insert(reply.span, for: key(expiry: 10, isStandalone: isStandalone))
    let found = cache.reply(for: key(expiry: 20, isStandalone: isStandalone), at: .zero)
    #expect(found?.valueByteCount == (isStandalone ? reply.count : nil))
    #expect(cache.nextDeadline == ClusterTime(isStandalone ? 21 : 11))
    var quotas = QuotaLedger()
    cache.removeExpired(at: ClusterTime(21), limit: 1, quotas: &quotas)
    #expect(cache.isEmpty)
  }

  @Test func scopesRepliesToUser() {
    var cache = ReplyCache()
    cache.insert(reply.span, for: key(expiry: 10, user: 1))
    #expect(cache.reply(for: key(expiry: 10, user: 1), at: .zero) != nil)
    #expect(cache.reply(for: key(expiry: 10, user: 2), at: .zero) == nil)
    #expect(cache.ambiguousReply(for: key(expiry: 10, user: 2), at: .zero)?.user == UserID(1))
    #expect(cache.ambiguousReply(for: key(expiry: 10), at: .zero) != nil)
    cache.insert(reply.span, for: key(expiry: 10, user: 1, isStandalone: true))
    let otherUsersKey = key(expiry: 10, user: 2, isStandalone: true)
    #expect(cache.ambiguousReply(for: otherUsersKey, at: .zero) == nil)
  }

  @Test(arguments: [false, true])
  func onlyUsersReplyIsAmbiguousForAnonymousCaller(isStandalone: Bool) {
    var cache = ReplyCache()
    let anonymous = key(expiry: 10, isStandalone: isStandalone)
    cache.insert(reply.span, for: anonymous)
    #expect(cache.ambiguousReply(for: anonymous, at: .zero) == nil)
    for user: UInt64 in 1...2 {
      let bytes = [UInt8](repeating: 0, count: Int(user))
      cache.insert(bytes.span, for: key(expiry: 10, user: user, isStandalone: isStandalone))
    }
    #expect(cache.ambiguousReply(for: anonymous, at: .zero)?.reply.valueByteCount == 1)
  }

  @Test func standaloneIDKeepsLatestExpiry() {
    var cache = ReplyCache()
    for expiry: UInt64 in [20, 10] {
      cache.insert(reply.span, for: key(expiry: expiry, isStandalone: true))
    }
    var quotas = QuotaLedger()
    cache.removeExpired(at: ClusterTime(11), limit: 2, quotas: &quotas)
    #expect(cache.reply(for: key(expiry: 15, isStandalone: true), at: ClusterTime(11)) != nil)
  }

  @Test func expiryFreesCapacityInBoundedSteps() {
    var cache = ReplyCache()
    var quotas = QuotaLedger()
    for expiry: UInt64 in 1...3 {
      cache.insert(reply.span, for: key(expiry: expiry))
      quotas.chargeOneShot(1, byteCount: reply.count, to: .zero)
    }
    cache.removeExpired(at: ClusterTime(3), limit: 1, quotas: &quotas)
    #expect(quotas.total[.oneShots] == 2)
    cache.removeExpired(at: ClusterTime(3), limit: 10, quotas: &quotas)
    #expect(quotas.total[.oneShots] == 1)
    #expect(cache.count == 1)
  }
}
