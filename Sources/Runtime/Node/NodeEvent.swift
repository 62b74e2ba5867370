import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import Synchronization

/// What happens to a node that its application may have to know.
@nonexhaustive
public enum NodeEvent: Sendable, Hashable {
  /// This node leads the cluster.
  case leads(term: UInt64)
  /// Another member leads.
  case follows(UInt64, term: UInt64)
  /// Nobody leads, as far as this node knows.
  case hasNoLeader(term: UInt64)
  /// These are the members now.
  case members([UInt64])
  /// A snapshot was written: the node needs nothing of its log up to that place.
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
        self = .follows(report.leader.rawValue, term: term)
      }
    case .members(let members): self = .members(members.map(\.rawValue))
    case .savedSnapshot(let index): self = .savedSnapshot(index: index.rawValue)
    }
  }

  fileprivate var isAboutLeadership: Bool {
    switch self {
    case .leads, .follows, .hasNoLeader: true
    default: false
    }
  }
}

/// Hands each event to everybody who listens; who comes later is told first how things stand.
final class NodeEvents: Sendable {
  private struct State {
    var listeners: [Int: AsyncStream<NodeEvent>.Continuation] = [:]
    var nextListener = 0
    var leadership: NodeEvent?
    var members: NodeEvent?
    var isOver = false
  }

  private let state = Mutex(State())

  func send(_ event: NodeEvent) {
    state.withLock { state in
      if event.isAboutLeadership { state.leadership = event }
      if case .members = event { state.members = event }
      for listener in state.listeners.values { listener.yield(event) }
    }
  }

  /// Every event from now on, behind the newest of each kind that says how things are.
  func stream() -> AsyncStream<NodeEvent> {
    let (stream, continuation) = AsyncStream.makeStream(of: NodeEvent.self)
    let number = state.withLock { state -> Int? in
      for event in [state.members, state.leadership] { if let event { continuation.yield(event) } }
      guard !state.isOver else { return nil }
      state.nextListener += 1
      state.listeners[state.nextListener] = continuation
      return state.nextListener
    }
    guard let number else {
      continuation.finish()
      return stream
    }
    continuation.onTermination = { [weak self] _ in
      _ = self?.state.withLock { $0.listeners.removeValue(forKey: number) }
    }
    return stream
  }

  func end() {
    let listeners = state.withLock { state in
      defer { state.listeners = [:] }
      state.isOver = true
      return state.listeners
    }
    for listener in listeners.values { listener.finish() }
  }
}
