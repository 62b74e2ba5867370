import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
public import RoostValues
import Synchronization

/// A change in a node's state that the embedding application can observe.
@nonexhaustive
public enum NodeEvent: Sendable, Hashable {
  /// This node is the leader in the given term.
  case leads(term: UInt64)
  /// The member with the given ID is the leader in the given term.
  case follows(MemberID, term: UInt64)
  /// This node has no known leader in the given term.
  case hasNoLeader(term: UInt64)
  /// The cluster now consists of the members with the given IDs.
  case members([MemberID])
  /// The node saved a snapshot and no longer needs the log up to `index`.
  case savedSnapshot(index: UInt64)
}

extension NodeEvent {
  init(_ notice: ServerNotice) {
    switch notice {
    case .leadership(let report):
      let term = report.term.rawValue
      if report.role == .leader {
        self = .leads(term: term)
      } else if report.leader == .zero {
        self = .hasNoLeader(term: term)
      } else {
        self = .follows(MemberID(report.leader.rawValue), term: term)
      }
    case .members(let members): self = .members(members.map { MemberID($0.rawValue) })
    case .savedSnapshot(let index): self = .savedSnapshot(index: index.rawValue)
    }
  }

  fileprivate var isLeadershipEvent: Bool {
    switch self {
    case .leads, .follows, .hasNoLeader: true
    default: false
    }
  }
}

/// Broadcasts node events to listeners, replaying the current state to each new listener.
final class NodeEventBroadcaster: Sendable {
  private struct State {
    var listeners: [Int: AsyncStream<NodeEvent>.Continuation] = [:]
    var lastListenerID = 0
    var leadership: NodeEvent?
    var members: NodeEvent?
    var isFinished = false
  }

  private let state = Mutex(State())

  func send(_ event: NodeEvent) {
    state.withLock { state in
      if event.isLeadershipEvent { state.leadership = event }
      if case .members = event { state.members = event }
      for listener in state.listeners.values { listener.yield(event) }
    }
  }

  /// Returns a stream that yields the latest membership and leadership events, followed by all new
  /// events.
  func stream() -> AsyncStream<NodeEvent> {
    let (stream, continuation) = AsyncStream.makeStream(of: NodeEvent.self)
    let listenerID = state.withLock { state -> Int? in
      for event in [state.members, state.leadership] { if let event { continuation.yield(event) } }
      guard !state.isFinished else { return nil }
      state.lastListenerID += 1
      state.listeners[state.lastListenerID] = continuation
      return state.lastListenerID
    }
    guard let listenerID else {
      continuation.finish()
      return stream
    }
    continuation.onTermination = { [weak self] _ in
      _ = self?.state.withLock { $0.listeners.removeValue(forKey: listenerID) }
    }
    return stream
  }

  func finish() {
    let listeners = state.withLock { state in
      defer { state.listeners = [:] }
      state.isFinished = true
      return state.listeners
    }
    for listener in listeners.values { listener.finish() }
  }
}
