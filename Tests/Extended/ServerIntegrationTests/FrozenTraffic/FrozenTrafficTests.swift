import Foundation
import RoostBase
import RoostRaft
import RoostServer
import RoostStore
import RoostWire
import TestSupport
import Testing

@testable import RoostReplica

/// Checks that this build can be in a cluster with the members of every release.
///
/// Each line of a fixture has a name and hexadecimal bytes. `pytest --record-release` sets
/// `ROOST_RECORD_MESSAGES` and `ROOST_RECORD_LEADER` to save this build's fixtures.
@Suite struct FrozenTrafficTests {
  private typealias Line = (name: String, bytes: [UInt8])

  @Test func encodesAndDecodesMessagesOfEveryRelease() throws {
    var traffic = TrafficSamples()
    try addForwardedRequests(to: &traffic)
    let samples = traffic.samples
    let current: [Line] = samples.sorted { $0.key < $1.key }.map { ($0.key, $0.value.bytes) }
    expectEveryKind(in: current)
    for (release, lines) in try fixtures("messages", adding: current) {
      for (name, bytes) in lines {
        let sample = try #require(samples[name], "\(name) of \(release) has no sample")
        #expect(sample.bytes == bytes, "\(release) encodes \(name) differently")
        #expect((try? sample.matches(bytes)) == true, "this build misreads \(name) of \(release)")
      }
    }
  }

  @Test func followsLeaderOfEveryRelease() throws {
    for (release, lines) in try fixtures("leader", adding: recordLeader()) {
      let network = try ServerNetwork(count: 2)
      network.stop(1)
      network.stop(2)
      try network.start(2, incarnation: Incarnation(decodingAll: lines[0].bytes))
      var connections: [String: ConnectionID] = [:]
      for (name, bytes) in lines.dropFirst().dropLast() {
        let accepted = connections[name] ?? network[2].server.didAccept(from: .loopback)
        connections[name] = accepted
        network.write(bytes, to: 2, over: try #require(accepted))
        try network.run(for: .milliseconds(10))
      }
      let actual = state(of: network[2])
      let log = network[2].logLines
      #expect(actual == lines.last?.bytes, "the follower of \(release) has another state: \(log)")
    }
  }

  /// Adds the bodies that a real follower forwards, and that its leader accepts.
  private func addForwardedRequests(to traffic: inout TrafficSamples) throws {
    let network = try ServerNetwork(count: 2)
    try network.createCluster()
    let expiry = ClusterTime(30_000_000_000)
    let put = Request(.oneShot(OneShotID(high: 1, low: 2), expiry: expiry), .put("k", byteCount: 3))
    let calls: [(FrameKind, [UInt8])] = [
      (.request, put.encoded()), (.admin, AdminRequest.transferLeadership(NodeID(1)).encoded()),
    ]
    for (kind, body) in calls {
      let reply = try Reply(decodingAll: try network.call(kind, body, on: 2))
      try #require(reply.errorCode == nil, "\(reply)")
    }
    for (_, bytes) in network[1].peerInput {
      var input = bytes.span
      while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
        let body = try input.readBytes(header.bodyByteCount)
        guard header.kind == .forward || header.kind == .forwardAdmin else { continue }
        traffic.add("\(header.kind).body", bytes: body)
      }
    }
  }

  /// Checks that there is a sample of every kind that the decoders recognize.
  private func expectEveryKind(in lines: [Line]) {
    for kind in TrafficSamples.cases(of: FrameKind.self)
    where kind.rawValue >= FrameKind.consensus.rawValue {
      #expect(lines.contains { $0.name.hasPrefix("\(kind).") }, "frame \(kind) has no sample")
    }
    let header = Term(1).encoded() + Incarnation(1).encoded()
    let offset = FrameHeader.byteCount + header.count
    let messages = lines.filter { $0.name.hasPrefix("consensus.") }.map { $0.bytes[offset] }
    for kind in 0...UInt8.max where !messages.contains(kind) {
      #expect(throws: WireError.invalid("message kind"), "message \(kind) has no sample") {
        try Message(decodingAll: header + [kind])
      }
    }
    let requests = lines.filter { $0.name.hasPrefix("admin.") }.map { $0.bytes[0] }
    for kind in 0...UInt8.max where !requests.contains(kind) {
      #expect(throws: WireError.invalid("admin request kind"), "request \(kind) has no sample") {
        try AdminRequest(decodingAll: [kind])
      }
    }
  }

  /// Returns a follower's incarnation, what its leader sent on each lane, and its final state.
  ///
  /// The cluster starts from a backup, so that the follower needs a snapshot.
  private func recordLeader() throws -> [Line] {
    let network = try ServerNetwork(count: 2)
    _ = try network.requestCreation(from: ClusterCreationTests.backup(isAuthEnabled: false))
    try network.run(for: .seconds(2))
    try network.execute(.put("a", byteCount: 3))
    try network.change(MemberUpdate(NodeID(2), .learner))
    try network.execute(.put("b", byteCount: 4))
    try network.run(for: .seconds(1))
    try #require(network[2].state.stateHash == network[1].state.stateHash)
    var lines: [Line] = [("incarnation", network[2].consensus.incarnation.encoded())]
    var lanes: [ConnectionID] = []
    for (id, bytes) in network[2].peerInput {
      if (try? Hello(decodingAll: bytes)) != nil { lanes.append(id) }
      if let lane = lanes.firstIndex(of: id) { lines.append(("lane\(lane)", bytes)) }
    }
    lines.append(("state", state(of: network[2])))
    return lines
  }

  private func state(of host: ServerNetwork.Host) -> [UInt8] {
    var bytes = host.server.replica.applied.encoded()
    host.server.replica.replicatedIndex.encode(into: &bytes)
    host.consensus.membership.encode(into: &bytes)
    bytes.append(littleEndian: host.state.stateHash)
    return bytes
  }

  /// Returns the lines of this build and of each release, after recording the former if requested.
  private func fixtures(_ name: String, adding current: [Line]) throws -> [(String, [Line])] {
    if let path = ProcessInfo.processInfo.environment["ROOST_RECORD_\(name.uppercased())"] {
      let text = current.map { "\($0.name) \($0.bytes.map { String(hexadecimal: $0) }.joined())\n" }
      try text.joined().write(toFile: path, atomically: true, encoding: .utf8)
    }
    var fixtures = [("this build", current)]
    let releases = repositoryRoot.appendingPathComponent("Tests/Compatibility/Releases").path
    for release in try FileManager.default.contentsOfDirectory(atPath: releases) {
      let text = try String(contentsOfFile: "\(releases)/\(release)/\(name).txt", encoding: .utf8)
      let lines = text.split(separator: "\n").map { line -> Line in
        let words = line.split(separator: " ")
        let digits: [UInt8] = words[1].utf8.compactMap { UInt8(hexadecimalDigit: $0) }
        let starts = stride(from: 0, to: digits.count, by: 2)
        let bytes = starts.map { (start: Int) -> UInt8 in digits[start] << 4 | digits[start + 1] }
        return (String(words[0]), bytes)
      }
      try #require(!lines.isEmpty)
      fixtures.append((release, lines))
    }
    return fixtures
  }
}
