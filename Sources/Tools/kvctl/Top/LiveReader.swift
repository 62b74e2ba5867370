import RoostBase
import RoostClient
import RoostPlatform

/// Streams cluster status from a node's `/v1/live`, failing over on a disconnect or timeout.
final class LiveReader {
  enum Event {
    /// The nodes' recent samples, sent first on each connection.
    case history(JSON)
    case status(JSON)
  }

  /// The idle timeout, in nanoseconds.
  private static let timeout: UInt64 = 1_000_000_000
  /// The maximum line length, which no valid response exceeds.
  private static let lineLimit = 8 << 20

  /// The configured node addresses, followed by those discovered from the cluster.
  private(set) var addresses: [String]
  /// The most recent failure for each address.
  private(set) var failures: [String: String] = [:]
  private let poller: Poller
  /// The TLS certificates, or `nil` for plaintext connections.
  private let certificates: TLSCertificates?
  /// The original host name of each resolved address, for certificate verification.
  private let hosts: [String: String]
  private let tokenFile: String?
  private var addressIndex = 0
  private var channel: SocketChannel?
  private var outputBuffer: [UInt8] = []
  private var inputBuffer: [UInt8] = []
  private var buffer = [UInt8](repeating: 0, count: 1 << 16)
  private var hasReceivedHeaders = false
  private var eventName = ""
  private var lastReceiveTime: UInt64 = 0
  /// The earliest time of the next connection attempt, which prevents a busy loop.
  private var retryDeadline: UInt64 = 0

  init(
    _ endpoints: [(address: String, host: String?)],
    _ certificates: TLSCertificates?,
    tokenFile: String?,
    _ poller: Poller
  ) {
    addresses = endpoints.map(\.address)
    hosts = Dictionary(
      endpoints.compactMap { endpoint in endpoint.host.map { (endpoint.address, $0) } },
      uniquingKeysWith: { first, _ in first }
    )
    self.certificates = certificates
    self.tokenFile = tokenFile
    self.poller = poller
  }

  /// Whether every known address has failed since the last event.
  var hasFailed: Bool { addresses.allSatisfy { failures[$0] != nil } }

  /// Adds failover addresses, skipping duplicates and invalid ones.
  func addAddresses(_ newAddresses: [String]) {
    for address in newAddresses where !addresses.contains(address) && SocketAddress(address) != nil
    {
      addresses.append(address)
    }
  }

  /// Performs nonblocking I/O and returns any events received.
  func advance(now: UInt64) -> [Event] {
    if channel == nil, now >= retryDeadline { connect(now: now) }
    guard channel != nil else { return [] }
    do throws(SystemError) {
      if !outputBuffer.isEmpty { try send() }
      // Read even if the request is still unsent, because the TLS handshake needs input to proceed.
      let events = try receive(now: now)
      if now - lastReceiveTime > Self.timeout { failOver("no response", now: now) }
      return events
    } catch {
      failOver("\(error)", now: now)
      return []
    }
  }

  private func connect(now: UInt64) {
    lastReceiveTime = now
    hasReceivedHeaders = false
    inputBuffer = []
    guard let address = SocketAddress(addresses[addressIndex]) else {
      return failOver("invalid address", now: now)
    }
    guard tokenFile == nil || certificates != nil || address.isLoopback else {
      return failOver(TokenFile.plaintextRefusal, now: now)
    }
    outputBuffer = Array("GET /v1/live HTTP/1.1\r\nHost: localhost\r\nUser-Agent: kvctl\r\n".utf8)
    do {
      if let tokenFile {
        let token = try TokenFile.read(tokenFile)
        outputBuffer += Array("Authorization: Bearer ".utf8) + token + Array("\r\n".utf8)
      }
      outputBuffer += "\r\n".utf8
      let channel = try SocketChannel.connecting(
        to: address,
        serverName: hosts[addresses[addressIndex]],
        tls: certificates?.clientContext
      )
      try poller.register(channel.descriptor, token: 1, forWriting: true)
      self.channel = channel
    } catch {
      failOver("\(error)", now: now)
    }
  }

  /// Switches to the next address, backing off once all of them have failed.
  private func failOver(_ reason: String, now: UInt64) {
    failures[addresses[addressIndex]] = reason
    channel = nil
    addressIndex = (addressIndex + 1) % addresses.count
    retryDeadline = now + (hasFailed ? 100_000_000 : 0)
  }

  private func send() throws(SystemError) {
    do throws(SystemError) {
      guard let channel else { return }
      outputBuffer.removeFirst(try channel.send(outputBuffer, from: 0))
      try poller.update(channel.descriptor, token: 1, forWriting: channel.isSendBufferFull)
    } catch {
      // Ignore the error if the connection is still being established.
      guard error.isNotConnectedYet else { throw error }
    }
  }

  private func receive(now: UInt64) throws(SystemError) -> [Event] {
    while let channel, case let result = try channel.receive(into: &buffer),
      result != .wouldBlock || channel.shouldReadAgain
    {
      if result == .wouldBlock { continue }
      guard case .bytes(let count) = result, inputBuffer.count < Self.lineLimit else {
        failOver("connection closed", now: now)
        break
      }
      inputBuffer += buffer[..<count]
    }
    return parseLines(now: now)
  }

  private func parseLines(now: UInt64) -> [Event] {
    var events: [Event] = []
    var start = inputBuffer.startIndex
    while let end = inputBuffer[start...].firstIndex(of: 10) {
      let line = inputBuffer[start..<end]
      start = end + 1
      if !hasReceivedHeaders {
        if line.starts(with: "HTTP/1.1 ".utf8), !line.starts(with: "HTTP/1.1 200".utf8) {
          failOver(String(decoding: line.dropLast(), as: UTF8.self), now: now)
          return events
        }
        hasReceivedHeaders = line.count <= 1
      } else if line.starts(with: "event: ".utf8) {
        eventName = String(decoding: line.dropFirst(7), as: UTF8.self)
      } else if line.starts(with: "data: ".utf8),
        let data = try? JSON(decoding: Array(line.dropFirst(6)))
      {
        events.append(eventName == "past" ? .history(data) : .status(data))
        eventName = ""
        failures = [:]
        lastReceiveTime = now
      }
    }
    inputBuffer.removeSubrange(..<start)
    return events
  }
}
