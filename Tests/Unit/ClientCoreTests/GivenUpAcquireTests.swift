import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// An acquire that nobody wants any more must not leave a lock behind that nobody gives back.
@Suite struct GivenUpAcquireTests {
  private static let acquire = Command.acquire(Acquire([Acquire.Target([108])]))
  private static let number = SequenceNumber(2)

  /// A conversation in which an acquire was sent, and then given up.
  private static func givenUp() throws -> (Conversation, LinkID) {
    var (world, link, first) = try ClientSessionTests.opened()
    world.answer(first, .done, on: link)
    let id = world.call(.command(acquire))
    _ = try world.takeFrames()
    world.machine.cancel(id, now: world.now, into: &world.effects)
    #expect(world.failure(of: id)?.mayHaveExecuted == true)
    return (world, link)
  }

  /// Answers the one command that the client sends, and says which it was.
  private static func exchange(
    _ world: inout Conversation,
    _ link: LinkID,
    _ reply: Reply
  ) throws -> Command {
    let frame = try #require(try world.takeFrames().last)
    world.answer(CallID(frame.correlation), reply, on: link)
    return try Request(decodingAll: frame.body).command
  }

  // Invariants: E16.
  @Test func whatWasNotExecutedIsBarred() throws {
    var (world, link) = try Self.givenUp()
    let name = Outcome(session: SessionID(9), sequence: Self.number)
    #expect(try Self.exchange(&world, link, .outcome(.aborted)) == .outcome(name))
    #expect(try world.takeFrames().isEmpty)
  }

  @Test func whatWasGrantedIsReleased() throws {
    var (world, link) = try Self.givenUp()
    _ = try Self.exchange(&world, link, .outcome(.executed(.lock(.granted(token: 41)))))
    let release = Command.release(Release(token: 41, name: [108]))
    #expect(try Self.exchange(&world, link, .released(depth: 0)) == release)
    #expect(try world.takeFrames().isEmpty)
  }

  @Test func whatWaitsIsCancelledAndReleasedIfThatCameTooLate() throws {
    var (world, link) = try Self.givenUp()
    _ = try Self.exchange(&world, link, .outcome(.waiting))
    let cancel = Command.cancelAcquire(Self.number)
    #expect(try Self.exchange(&world, link, .lock(.granted(token: 41))) == cancel)
    let release = Command.release(Release(token: 41, name: [108]))
    #expect(try Self.exchange(&world, link, .released(depth: 0)) == release)
    #expect(world.effects.results.count == 2, "nobody hears of it")
  }

  /// Otherwise the lock is held for as long as its client renews the session.
  // Invariants: F24.
  @Test func aReleaseThatGotNoAnswerIsSentUntilItGetsOne() throws {
    var (world, link, first) = try ClientSessionTests.opened()
    world.answer(first, .done, on: link)
    let held = world.call(.command(Self.acquire))
    _ = try world.takeFrames()
    world.answer(held, .lock(.granted(token: 41)), on: link)
    let release = Command.release(Release(token: 41))
    let id = world.call(.command(release), within: .milliseconds(300))
    _ = try world.takeFrames()
    world.answer(id, .failure(Failure(.diskFull)), on: link)
    world.wait(.milliseconds(301))
    #expect(world.failure(of: id)?.reason == .timedOut)
    #expect(!world.machine.holds(41))
    let again = try #require(try world.takeFrames().last { $0.kind == .request })
    #expect(try Request(decodingAll: again.body).command == release)
    world.answer(CallID(again.correlation), .released(depth: 0), on: link)
    #expect(try world.takeFrames().isEmpty)
  }
}
