import RoostPlatform
import RoostWire

/// Finds the leader from the handshake replies of all nodes.
struct LeaderSearch {
  let options: LoadOptions

  /// Polls the nodes until a majority agrees on a leader or the timeout expires.
  func run(within seconds: Double = 20) throws(LoadError) -> SocketAddress {
    let start = SystemClock.monotonicNanoseconds()
    while true {
      if let leader = try queryLeader() { return leader }
      guard SystemClock.monotonicNanoseconds() - start < UInt64(seconds * 1e9) else {
        let names = options.endpoints.map(\.description).joined(separator: ", ")
        throw LoadError("timed out after \(Int(seconds)) s waiting for a leader among \(names)")
      }
    }
  }

  private func queryLeader() throws(LoadError) -> SocketAddress? {
    let load = try Load(options)
    defer { load.close() }
    let probes = try load.probeNodes(timeoutNanoseconds: 300_000_000)
    let hellos = probes.compactMap(\.hello)
    for probe in probes {
      guard let hello = probe.hello else { continue }
      // Require a majority to agree, because a deposed leader may still report itself as leader.
      let followers = hellos.count { $0.leader == hello.node }
      if hello.leader == hello.node, followers * 2 > options.endpoints.count {
        return probe.address
      }
    }
    // Wait for a possible election before retrying.
    load.readClock()
    try load.turn(until: load.now + 50_000_000)
    return nil
  }
}

extension Load {
  /// Connects to every Roost endpoint, and waits until each has answered or the timeout expires.
  func probeNodes(timeoutNanoseconds: UInt64) throws(LoadError) -> [RoostConnection] {
    toleratesDisconnects = true
    addConnections(options.endpoints.count, to: options.endpoints)
    let probes = connections.compactMap { $0 as? RoostConnection }
    for probe in probes {
      probe.isProbe = true
      do throws(SystemError) { try probe.open() } catch { throw LoadError("\(error)") }
    }
    readClock()
    let deadline = now + timeoutNanoseconds
    while now < deadline, probes.contains(where: { !$0.isClosed && $0.version == nil }) {
      try turn(until: now + 10_000_000)
    }
    return probes
  }
}
