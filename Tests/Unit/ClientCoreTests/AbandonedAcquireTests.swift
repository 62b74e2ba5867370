import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Tests that abandoning an acquire never leaks a lock.
@Suite struct AbandonedAcquireTests {
  private static let acquire = Command.acquire(Acquire([Acquire.Target([108])]))
  private static let sequence = SequenceNumber(2)

  /// Returns a harness in which an acquire was sent and then cancelled.
  private static func makeAbandonedAcquire() throws -> (ClientMachineHarness, LinkID) {
    var (harness, link, first) = try ClientSessionTests.makeSession()
    harness.deliverReply(first, .done, on: link)
    let id = harness.call(.command(acquire))
    _ = try harness.takeFrames()
    harness.machine.cancel(id, now: harness.now, into: &harness.effects)
    #expect(harness.failure(of: id)?.mayHaveExecuted == true)
    return (harness, link)
  }

  /// Replies to the client's most recent command and returns that command.
  private static func exchange(
    _ harness: inout ClientMachineHarness,
    _ link: LinkID,
    _ reply: Reply
  ) throws -> Command {
    let frame = try #require(try harness.takeFrames().last)
    harness.deliverReply(CallID(frame.correlation), reply, on: link)
    return try Request(decodingAll: frame.body).command
  }

  // Invariants: E16.
  @Test func givesUpWithOneCommandDespiteRejections() throws {
    var (harness, link) = try Self.makeAbandonedAcquire()
    let cancel = Command.cancelAcquire(Self.sequence)
    for code in [ErrorCode.rateLimited, .overloaded, .notAuthenticated, .sessionNotOwned] {
      #expect(try Self.exchange(&harness, link, .failure(Failure(code))) == cancel)
      harness.advanceTime(.milliseconds(25))
    }
    #expect(try Self.exchange(&harness, link, .done) == cancel)
    #expect(try harness.takeFrames().isEmpty)
    #expect(harness.effects.results.count == 2, "cleanup requests must not produce results")
  }

  @Test func stopsGivingUpWhenSessionEnds() throws {
    var (harness, link) = try Self.makeAbandonedAcquire()
    _ = try Self.exchange(&harness, link, .failure(Failure(.sessionExpired)))
    harness.advanceTime(.seconds(30))
    #expect(try harness.takeFrames().isEmpty)
  }

  @Test(arguments: [ErrorCode.notAuthenticated, .sessionNotOwned])
  func queuedAcquireReportsRejectionAndIsGivenUp(code: ErrorCode) throws {
    var (harness, link, first) = try ClientSessionTests.makeSession()
    harness.deliverReply(first, .done, on: link)
    let id = harness.call(.command(Self.acquire))
    harness.deliverReply(id, .lock(.waiting(ahead: 0)), on: link)
    harness.deliverReply(id, .failure(Failure(code)), on: link)
    let failure = try #require(harness.failure(of: id))
    #expect(failure.reason == .rejected(Failure(code)) && !failure.mayHaveExecuted)
    #expect(try Self.exchange(&harness, link, .done) == .cancelAcquire(Self.sequence))
  }

  /// Without retries, the lock would stay held for as long as the client renews its session.
  // Invariants: F24.
  @Test(arguments: [ErrorCode.diskFull, .sessionNotOwned])
  func retriesReleaseAfterCallFails(code: ErrorCode) throws {
    var (harness, link, first) = try ClientSessionTests.makeSession()
    harness.deliverReply(first, .done, on: link)
    let acquireCall = harness.call(.command(Self.acquire))
    _ = try harness.takeFrames()
    harness.deliverReply(acquireCall, .lock(.granted(token: 41)), on: link)
    let release = Command.release(Release(token: 41))
    let id = harness.call(.command(release), within: .milliseconds(300))
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(code)), on: link)
    harness.advanceTime(.milliseconds(301))
    // A permanent rejection is the call's reply.
    #expect(harness.failure(of: id)?.reason == (code == .diskFull ? .timedOut : nil))
    #expect(!harness.machine.holds(41))
    let retry = try #require(try harness.takeFrames().last { $0.kind == .request })
    #expect(try Request(decodingAll: retry.body).command == release)
    harness.deliverReply(CallID(retry.correlation), .released, on: link)
    #expect(try harness.takeFrames().isEmpty)
  }
}
