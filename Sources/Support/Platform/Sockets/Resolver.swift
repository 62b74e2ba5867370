import Synchronization

/// Resolves host names on background threads, and remembers the last result for each name.
///
/// Every connection attempt starts a lookup, which finds a member that has moved. If the lookup
/// is slow or fails, the attempt uses the last result, like the stale answers of RFC 8767.
package final class Resolver: Sendable {
  package typealias Function = @Sendable (HostName) throws(HostName.LookupError) -> [SocketAddress]

  /// A query that all connection attempts share while it is in progress.
  package final class Lookup: Sendable {
    package let name: HostName
    /// The monotonic time after which the last result is used, or `.max` if there is none.
    package let deadline: UInt64
    fileprivate let result = Mutex<Result<[SocketAddress], HostName.LookupError>?>(nil)

    fileprivate init(of name: HostName, until deadline: UInt64) {
      self.name = name
      self.deadline = deadline
    }
  }

  private struct Entry {
    /// The result of the last successful lookup, with the least recently failed address first.
    var addresses: [SocketAddress] = []
    var lookup: Lookup?
    var handlers: [@Sendable () -> Void] = []
  }

  /// The resolver of all nodes and clients in the process.
  package static let shared = Resolver { name throws(HostName.LookupError) in try name.addresses() }
  /// The nanoseconds for which a connection attempt waits for a result that it can do without.
  private static let refreshTimeout: UInt64 = 50_000_000

  private let function: Function
  private let entries = Mutex<[HostName: Entry]>([:])

  package init(_ function: @escaping Function) { self.function = function }

  /// Starts or joins a lookup, and calls `handler` on any thread when it has finished.
  @discardableResult
  package func lookUp(_ name: HostName, then handler: @escaping @Sendable () -> Void) -> Lookup {
    let (lookup, isNew) = entries.withLock { entries in
      var entry = entries[name] ?? Entry()
      defer { entries[name] = entry }
      entry.handlers.append(handler)
      if let lookup = entry.lookup { return (lookup, false) }
      let deadline = SystemClock.monotonicNanoseconds() + Self.refreshTimeout
      let lookup = Lookup(of: name, until: entry.addresses.isEmpty ? .max : deadline)
      entry.lookup = lookup
      return (lookup, true)
    }
    if isNew { start(lookup) }
    return lookup
  }

  /// Starts a lookup unless the name has been resolved before.
  package func prefetch(_ name: HostName) {
    if addresses(of: name).isEmpty { lookUp(name) {} }
  }

  /// Returns the address to connect to, or `nil` if the caller must keep waiting.
  package func address(from lookup: Lookup) throws(HostName.LookupError) -> SocketAddress? {
    let result = lookup.result.withLock { $0 }
    guard result != nil || SystemClock.monotonicNanoseconds() >= lookup.deadline else { return nil }
    if let address = addresses(of: lookup.name).first { return address }
    return try result?.get().first
  }

  /// Makes later attempts try the name's other addresses first.
  package func didFail(_ address: SocketAddress, of name: HostName) {
    entries.withLock { entries in
      guard let index = entries[name]?.addresses.firstIndex(of: address) else { return }
      entries[name]?.addresses.remove(at: index)
      entries[name]?.addresses.append(address)
    }
  }

  /// Returns the known addresses, in the order in which attempts use them.
  package func addresses(of name: HostName) -> [SocketAddress] {
    entries.withLock { $0[name]?.addresses ?? [] }
  }

  private func start(_ lookup: Lookup) {
    do throws(SystemError) {
      try Thread.start(named: "roost-lookup") {
        let result = Result { () throws(HostName.LookupError) in try self.function(lookup.name) }
        self.finish(lookup, with: result)
      }
    } catch {
      finish(lookup, with: .failure(HostName.LookupError(reason: "\(error)")))
    }
  }

  private func finish(_ lookup: Lookup, with result: Result<[SocketAddress], HostName.LookupError>)
  {
    let previous = entries.withLock { entries in
      var addresses = entries[lookup.name]?.addresses ?? []
      if case .success(let found) = result {
        addresses = found.filter { !addresses.contains($0) } + addresses.filter(found.contains)
      }
      return entries.updateValue(Entry(addresses: addresses), forKey: lookup.name)
    }
    lookup.result.withLock { $0 = result }
    for handler in previous?.handlers ?? [] { handler() }
  }
}
