import RoostWire
import Synchronization

/// Whether a node can serve its clients, and if not, the reason.
@nonexhaustive
public enum NodeReadiness: Sendable, Hashable {
  /// The node has a leader, and its state is current.
  case ready
  /// The node is starting, an election is in progress, or the node can't reach a majority.
  case noLeader
  /// The node is empty or joining, or this process hasn't seen it as a member.
  case notMember
  /// The node was removed or replaced, so its in-process clients close.
  case removed
  /// The node applies changes, but is more than three seconds behind.
  case lagging
  /// The node has made no progress for two seconds, typically because its disk hangs.
  case stuck
  /// The node can't follow its leader until its disk has space.
  case diskFull
  /// The node's state differs from that of the other members.
  case diverged
  /// The node has stopped before a command that crashed it twice.
  case halted
  /// The node is stopping, has stopped, or has failed.
  case stopped

  init(_ code: ReadinessCode) {
    self =
      switch code {
      case .ready: .ready
      case .noLeader: .noLeader
      case .notMember: .notMember
      case .removed: .removed
      case .lagging: .lagging
      case .stuck: .stuck
      case .diskFull: .diskFull
      case .diverged: .diverged
      case .halted: .halted
      }
  }
}

/// Sends an event for each change in a node's readiness, even if the node's thread is blocked.
///
/// That thread runs the application's commands, and writes to the disk before each of them.
final class ReadinessReporter: Sendable {
  private struct State {
    var readiness: NodeReadiness
    var checksSinceTurn = 0
  }

  private static let checkInterval = Duration.seconds(1)
  /// Counting checks instead of time ignores a pause of the whole process.
  private static let maxChecksWithoutTurn = 2

  private let events: NodeEventBroadcaster
  private let state: Mutex<State>

  init(_ events: NodeEventBroadcaster) {
    self.events = events
    state = Mutex(State(readiness: events.readiness))
  }

  /// Records the readiness after a turn, or at the start of a shutdown, which is final.
  func report(_ readiness: NodeReadiness) {
    state.withLock { state in
      state.checksSinceTurn = 0
      update(&state, to: readiness)
    }
  }

  /// Reports the node as stuck whenever its turns stop, until the task is canceled.
  func watchForBlockedThread() async throws {
    while true {
      try await Task.sleep(for: Self.checkInterval)
      state.withLock { state in
        state.checksSinceTurn += 1
        if state.checksSinceTurn > Self.maxChecksWithoutTurn { update(&state, to: .stuck) }
      }
    }
  }

  private func update(_ state: inout State, to readiness: NodeReadiness) {
    guard readiness != state.readiness, state.readiness != .stopped else { return }
    state.readiness = readiness
    events.send(.readiness(readiness))
  }
}
