import RoostPlatform
import RoostServer
import Synchronization

/// Resolves peer host names on background threads, since a lookup can block for many seconds.
///
/// Results aren't cached, because a restarted member may have a new address. Concurrent requests
/// for the same name share one lookup.
final class DNSResolver: Sendable {
  typealias Resolution = Result<[SocketAddress], HostName.LookupError>

  private struct State {
    /// The connections waiting for each in-flight lookup.
    var waiters: [HostName: [ConnectionID]] = [:]
    var results: [(ConnectionID, Resolution)] = []
  }

  private let state = Mutex(State())
  private let loop: EventLoop

  init(_ loop: EventLoop) { self.loop = loop }

  /// Starts resolving `name`, and wakes the event loop when the result is available from
  /// `takeResults()`.
  func resolve(_ name: HostName, for id: ConnectionID) throws(SystemError) {
    let isInFlight = state.withLock { state in
      defer { state.waiters[name, default: []].append(id) }
      return state.waiters[name] != nil
    }
    guard !isInFlight else { return }
    do throws(SystemError) {
      try Thread.start(named: "roost-lookup") {
        let result = Resolution { () throws(HostName.LookupError) in try name.addresses() }
        self.complete(name, result)
      }
    } catch {
      state.withLock { $0.waiters[name] = nil }
      throw error
    }
  }

  private func complete(_ name: HostName, _ result: Resolution) {
    state.withLock { state in
      let waiters = state.waiters.removeValue(forKey: name) ?? []
      state.results += waiters.map { ($0, result) }
    }
    loop.wakeUp()
  }

  func takeResults() -> [(ConnectionID, Resolution)] {
    state.withLock { exchange(&$0.results, with: []) }
  }
}
