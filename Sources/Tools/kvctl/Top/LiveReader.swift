import RoostBase
import RoostPlatform

/// Follows how a cluster is, as `/v1/live` of a node tells it, and asks the next node when one ends or falls silent.
final class LiveReader {
  enum Event {
    /// What the nodes did before; it comes first on each connection.
    case past(JSON)
    case status(JSON)
  }

  /// How long a node may say nothing, nanoseconds.
  private static let timeout: UInt64 = 1_000_000_000
  /// A line is longer only if what answers is no node.
  private static let lineLimit = 8 << 20

  /// Nodes to ask: those that the user named, then those that the cluster named.
  private(set) var addresses: [String]
  /// Why each of them gave no answer the last time.
  private(set) var failures: [String: String] = [:]
  private let poller: Poller
  /// nil: connections are not encrypted.
  private let certificates: TLSCertificates?
  /// For addresses that were names: the host that certificates name.
  private let hosts: [String: String]
  private var addressIndex = 0
  private var channel: SocketChannel?
  private var unsent: [UInt8] = []
  private var received: [UInt8] = []
  private var buffer = [UInt8](repeating: 0, count: 1 << 16)
  private var hasHead = false
  private var eventName = ""
  private var lastReceiveTime: UInt64 = 0
  /// A connection that was refused at once is not tried again at once.
  private var retryDeadline: UInt64 = 0

  init(
    _ endpoints: [(address: String, host: String?)],
    _ certificates: TLSCertificates?,
    _ poller: Poller
  ) {
    addresses = endpoints.map(\.address)
    hosts = Dictionary(
      endpoints.compactMap { endpoint in endpoint.host.map { (endpoint.address, $0) } },
      uniquingKeysWith: { first, _ in first }
    )
    self.certificates = certificates
    self.poller = poller
  }

  /// Whether all nodes were asked, and none has answered.
  var hasFailed: Bool { addresses.allSatisfy { failures[$0] != nil } }

  /// Remembers further nodes.
  func addAddresses(_ more: [String]) {
    for address in more where !addresses.contains(address) && SocketAddress(address) != nil {
      addresses.append(address)
    }
  }

  /// Does what can be done now, and answers what came.
  func advance(now: UInt64) -> [Event] {
    if channel == nil, now >= retryDeadline { connect(now: now) }
    guard channel != nil else { return [] }
    do throws(SystemError) {
      if !unsent.isEmpty { try send() }
      // While a handshake is under way, what comes lets the request leave.
      let events = try receive(now: now)
      if now - lastReceiveTime > Self.timeout { failOver("no answer", now: now) }
      return events
    } catch {
      failOver("\(error)", now: now)
      return []
    }
  }

  private func connect(now: UInt64) {
    lastReceiveTime = now
    hasHead = false
    received = []
    guard let address = SocketAddress(addresses[addressIndex]) else {
      return failOver("this is no address", now: now)
    }
    do throws(SystemError) {
      let channel = try SocketChannel.connecting(
        to: address,
        as: hosts[addresses[addressIndex]],
        provedBy: certificates?.dialing
      )
      try poller.register(channel.descriptor, token: 1, forWriting: true)
      self.channel = channel
    } catch {
      return failOver("\(error)", now: now)
    }
    unsent = Array("GET /v1/live HTTP/1.1\r\nHost: localhost\r\nUser-Agent: kvctl\r\n\r\n".utf8)
  }

  /// Leaves a node for the next one; after a round there is a pause.
  private func failOver(_ reason: String, now: UInt64) {
    failures[addresses[addressIndex]] = reason
    channel = nil
    addressIndex = (addressIndex + 1) % addresses.count
    retryDeadline = now + (hasFailed ? 100_000_000 : 0)
  }

  private func send() throws(SystemError) {
    do throws(SystemError) {
      guard let channel else { return }
      unsent.removeFirst(try channel.send(unsent, from: 0))
      try poller.update(channel.descriptor, token: 1, forWriting: channel.isFull)
    } catch {
      // The connection is still being made.
      guard error.isNotConnectedYet else { throw error }
    }
  }

  private func receive(now: UInt64) throws(SystemError) -> [Event] {
    while let channel, case let result = try channel.receive(into: &buffer),
      result != .wouldBlock || channel.hasMore
    {
      if result == .wouldBlock { continue }
      guard case .bytes(let count) = result, received.count < Self.lineLimit else {
        failOver("connection closed", now: now)
        break
      }
      received += buffer[..<count]
    }
    return parseLines(now: now)
  }

  private func parseLines(now: UInt64) -> [Event] {
    var events: [Event] = []
    var start = received.startIndex
    while let end = received[start...].firstIndex(of: 10) {
      let line = received[start..<end]
      start = end + 1
      if !hasHead {
        if line.starts(with: "HTTP/1.1 ".utf8), !line.starts(with: "HTTP/1.1 200".utf8) {
          failOver(String(decoding: line.dropLast(), as: UTF8.self), now: now)
          return events
        }
        hasHead = line.count <= 1
      } else if line.starts(with: "event: ".utf8) {
        eventName = String(decoding: line.dropFirst(7), as: UTF8.self)
      } else if line.starts(with: "data: ".utf8),
        let data = try? JSON(decoding: Array(line.dropFirst(6)))
      {
        events.append(eventName == "past" ? .past(data) : .status(data))
        eventName = ""
        failures = [:]
        lastReceiveTime = now
      }
    }
    received.removeSubrange(..<start)
    return events
  }
}
