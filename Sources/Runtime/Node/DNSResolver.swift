import RoostPlatform
import RoostServer
import Synchronization

/// Looks up names of members on threads of their own, since that can take many seconds.
///
/// A name is looked up anew for each connection, but never twice at a time: a member that starts again may have another address.
final class DNSResolver: Sendable {
  typealias Resolution = Result<[SocketAddress], HostName.LookupError>

  private struct State {
    /// Connections that wait, by the name that is being looked up for them.
    var waiting: [HostName: [ConnectionID]] = [:]
    var results: [(ConnectionID, Resolution)] = []
  }

  private let state = Mutex(State())
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  /// The answer comes with a later turn of the loop.
  func resolve(_ name: HostName, for id: ConnectionID) throws(SystemError) {
    let isUnderWay = state.withLock { state in
      defer { state.waiting[name, default: []].append(id) }
      return state.waiting[name] != nil
    }
    guard !isUnderWay else { return }
    do throws(SystemError) {
      try Thread.start(named: "roost-lookup") {
        let answer = Resolution { () throws(HostName.LookupError) in try name.addresses() }
        self.complete(name, answer)
      }
    } catch {
      state.withLock { $0.waiting[name] = nil }
      throw error
    }
  }

  private func complete(_ name: HostName, _ answer: Resolution) {
    state.withLock { state in
      let waiting = state.waiting.removeValue(forKey: name) ?? []
      state.results += waiting.map { ($0, answer) }
    }
    loop.wakeUp()
  }

  func takeResults() -> [(ConnectionID, Resolution)] {
    state.withLock { state in
      defer { state.results = [] }
      return state.results
    }
  }
}
