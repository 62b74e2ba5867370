import RoostPlatform
import RoostServer
import Synchronization

/// Looks up names of members on threads of their own, since that can take many seconds.
///
/// A name is looked up anew for each connection, but never twice at a time: a member that starts again may have another address.
final class NameLookUps: Sendable {
  typealias Answer = Result<[SocketAddress], HostName.LookupError>

  private struct State {
    /// Connections that wait, by the name that is being looked up for them.
    var waiting: [HostName: [ConnectionID]] = [:]
    var answers: [(ConnectionID, Answer)] = []
  }

  private let state = Mutex(State())
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  /// The answer comes with a later turn of the loop.
  func begin(_ name: HostName, for id: ConnectionID) throws(SystemError) {
    let isUnderWay = state.withLock { state in
      defer { state.waiting[name, default: []].append(id) }
      return state.waiting[name] != nil
    }
    guard !isUnderWay else { return }
    do throws(SystemError) {
      try Thread.start(named: "roost-lookup") {
        let answer = Answer { () throws(HostName.LookupError) in try name.addresses() }
        self.end(name, answer)
      }
    } catch {
      state.withLock { $0.waiting[name] = nil }
      throw error
    }
  }

  private func end(_ name: HostName, _ answer: Answer) {
    state.withLock { state in
      let waiting = state.waiting.removeValue(forKey: name) ?? []
      state.answers += waiting.map { ($0, answer) }
    }
    loop.wakeUp()
  }

  func takeAnswers() -> [(ConnectionID, Answer)] {
    state.withLock { state in
      defer { state.answers = [] }
      return state.answers
    }
  }
}
