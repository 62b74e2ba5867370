import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
public import RoostValues
import Synchronization

/// A change in a node's state that the embedding application can observe.
@nonexhaustive
public enum NodeEvent: Sendable, Hashable {
  /// This node's view of the leader or the term has changed.
  case leadership(NodeLeadership)
  /// The cluster now consists of the members with the given IDs.
  case members([MemberID])
  /// The node saved a snapshot and no longer needs the log up to `index`.
  case savedSnapshot(index: UInt64)
  /// The node stopped applying the log before the given entry, because the process ended twice
  /// while applying one of its commands.
  case halted(entry: UInt64)
  /// The node is applying the log again after a halt.
  case resumed
  /// The value of ``ClusterNode/readiness`` has changed.
  case readiness(NodeReadiness)
}

extension NodeEvent {
  init?(_ notice: ServerNotice) {
    switch notice {
    case .leadership(let report):
      let leader = report.leader == .zero ? nil : MemberID(report.leader.rawValue)
      let term = report.term.rawValue
      let isLeader = report.role == .leader
      self = .leadership(NodeLeadership(leader: leader, term: term, isLeader: isLeader))
    case .reply: return nil
    case .members(let members): self = .members(members.map { MemberID($0.rawValue) })
    case .savedSnapshot(let index): self = .savedSnapshot(index: index.rawValue)
    }
  }
}

/// Broadcasts node events to listeners, replaying the current state to each new listener.
final class NodeEventBroadcaster: Sendable {
  private struct Listener {
    let send: @Sendable (NodeEvent) -> Void
    let finish: @Sendable () -> Void
  }

  private struct State {
    var listeners: [Int: Listener] = [:]
    var lastListenerID = 0
    var leadership: NodeEvent?
    var members: NodeEvent?
    var halt: NodeEvent?
    var readiness = NodeReadiness.noLeader
    var isFinished = false
  }

  private let state = Mutex(State())

  var readiness: NodeReadiness { state.withLock { $0.readiness } }

  /// Delivers an event.
  ///
  /// Events of one kind must not be sent concurrently, or they could arrive out of order.
  func send(_ event: NodeEvent) {
    let listeners = state.withLock { state -> [Listener] in
      if case .leadership = event {
        // A pre-vote changes the node's role, but not its term or leader.
        guard event != state.leadership else { return [] }
        state.leadership = event
      }
      if case .readiness(let readiness) = event { state.readiness = readiness }
      if case .members = event { state.members = event }
      if case .halted = event { state.halt = event }
      if event == .resumed { state.halt = nil }
      return Array(state.listeners.values)
    }
    // Resuming a task waits for its cancellation handler, which takes the lock in `onTermination`.
    for listener in listeners { listener.send(event) }
  }

  /// Returns a stream of the events that describe the current state, followed by all new events.
  ///
  /// The stream omits the events for which `transform` returns `nil`.
  func stream<Element: Sendable>(
    _ transform: @escaping @Sendable (NodeEvent) -> Element?
  ) -> AsyncStream<Element> {
    let (stream, continuation) = AsyncStream.makeStream(of: Element.self)
    let listener = Listener(
      send: { if let element = transform($0) { continuation.yield(element) } },
      finish: { continuation.finish() }
    )
    let listenerID = state.withLock { state -> Int? in
      for case let event? in [
        state.members, state.leadership, state.halt, .readiness(state.readiness),
      ] {
        listener.send(event)
      }
      guard !state.isFinished else { return nil }
      state.lastListenerID += 1
      state.listeners[state.lastListenerID] = listener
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

  /// Ends the streams, after reporting that this node no longer leads if it did.
  func finish() {
    if case .leadership(let last) = state.withLock({ $0.leadership }), last.isLeader {
      send(.leadership(NodeLeadership(leader: nil, term: last.term, isLeader: false)))
    }
    let listeners = state.withLock { state in
      defer { state.listeners = [:] }
      state.isFinished = true
      return state.listeners
    }
    for listener in listeners.values { listener.finish() }
  }
}
