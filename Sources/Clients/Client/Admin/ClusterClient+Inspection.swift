import RoostBase
import RoostClientCore
import RoostValues
package import RoostWire

// Package-level queries for `kvctl` that expose wire protocol types.

/// The cluster's status, along with the endpoints that failed to report theirs.
package struct ClusterStatusResult: Sendable {
  /// The merged status of all nodes, or `nil` if none responded.
  package let status: ClusterStatus?
  /// The error for each endpoint that didn't return a status.
  package let failures: [RoostError.EndpointFailure]
  /// A sentence that describes how the responses come from separate clusters, if they do.
  package let conflict: String?
}

extension ClusterClient {
  /// Runs a linearizable inspection query and returns its result.
  package func inspect(_ query: Query) async throws -> Inspection {
    let reply = try await send(.query(.linearizable, query))
    guard case .inspection(let inspection) = reply else { throw RoostError.unexpectedReply }
    return inspection
  }

  /// Applies a change to the cluster's users or auth settings.
  ///
  /// Returns the auth status or token report from the reply, or `nil` if the reply has neither.
  package func applyUserChange(_ change: UserChange) async throws -> Inspection? {
    guard case .inspection(let inspection) = try await run(.user(change)) else { return nil }
    return inspection
  }

  /// Changes a cluster setting, or resets it to its default if `value` is 0.
  package func configure(_ setting: ClusterSetting, to value: UInt64) async throws {
    _ = try await run(.configure(setting, value))
  }

  /// Sends one step of creating the cluster to an endpoint.
  package func send(_ request: InitRequest, at endpoint: Int) async throws -> InitReply {
    let call = CallKind.initialize(endpoint: endpoint, request)
    switch await engine.call(call, within: configuration.timeout).result {
    case .failed(let failure): throw RoostError.error(for: failure, of: self)
    case .replied(let bytes):
      if let reply = try? InitReply(decodingAll: bytes) { return reply }
      throw (try? Failure(decodingAll: bytes)).map { RoostError($0) } ?? .unexpectedReply
    }
  }

  /// Requests the status of particular endpoints, and retries timeouts until a member responds.
  ///
  /// Nothing is retried after that, so a dead member adds little time.
  private func survey(
    _ calls: [CallKind],
    until deadline: ClientClock.Instant
  ) async -> [CallResult] {
    var results = await surveyOnce(calls, within: clock.now.duration(to: deadline))
    // A refusal is final too, except that a name may have another address.
    var shouldRetry =
      results.allSatisfy { $0.unreachableFailure != nil } || isWaitingForMember(results)
    while shouldRetry {
      let indexes = calls.indices.filter { results[$0].unreachableFailure != nil }
      let retries = await surveyOnce(
        indexes.map { calls[$0] },
        within: clock.now.duration(to: deadline)
      )
      for (index, result) in zip(indexes, retries) { results[index] = result }
      shouldRetry = !configuration.failsFast && clock.now < deadline && isWaitingForMember(results)
    }
    return results
  }

  /// Returns each endpoint's report, and the code with which it denied the request, if it did.
  package func memberReports() async -> [(report: MemberReport, denial: ErrorCode?)] {
    let addresses = configuration.endpoints
    let calls = addresses.indices.map { CallKind.status(endpoint: $0) }
    let results = await survey(calls, until: callDeadline)
    return zip(addresses, results).map { (MemberReport(address: $0, $1), $1.denial) }
  }

  /// Returns whether only empty nodes have responded, if any, while some endpoint has timed out.
  private func isWaitingForMember(_ results: [CallResult]) -> Bool {
    let failures = results.compactMap(\.unreachableFailure)
    guard failures.contains(where: { $0.endpoints.contains(where: \.hasTimedOut) }) else {
      return false
    }
    let nodes = results.compactMap(\.nodeStatus)
    return nodes.isEmpty ? failures.count == results.count : nodes.allSatisfy(\.members.isEmpty)
  }

  private func surveyOnce(_ calls: [CallKind], within timeout: Duration) async -> [CallResult] {
    await withTaskGroup(of: (Int, CallResult).self) { group in
      for (index, call) in calls.enumerated() {
        group.addTask { (index, await self.engine.call(call, within: timeout).result) }
      }
      var results: [(Int, CallResult)] = []
      for await result in group { results.append(result) }
      return results.sorted { $0.0 < $1.0 }.map(\.1)
    }
  }

  /// Queries every endpoint for its node and cluster status, and merges the responses.
  package func status(within timeout: Duration? = nil) async -> ClusterStatusResult {
    let indexes = configuration.endpoints.indices
    let calls = indexes.flatMap { [CallKind.status(endpoint: $0), .cluster(endpoint: $0)] }
    let results = await survey(
      calls,
      until: timeout.map { clock.now.advanced(by: $0) } ?? callDeadline
    )
    var merger = StatusMerger()
    var failures: [RoostError.EndpointFailure] = []
    for index in indexes {
      let nodeResult = results[2 * index]
      let clusterResult = results[2 * index + 1]
      let address = configuration.endpoints[index]
      guard let node = nodeResult.nodeStatus else {
        let message = nodeResult.failureMessage(at: address)
        failures.append(.init(address: address, failure: message, denial: nodeResult.denial))
        continue
      }
      let relayed = clusterResult.clusterStatus?.nodes ?? []
      // The node's later status shows whether it heard from the leader while it waited for others.
      let later = relayed.first {
        $0.node == node.node && $0.uptimeNanoseconds > node.uptimeNanoseconds
      }
      merger.add(later ?? node, from: address)
      for peer in relayed where peer.node != node.node { merger.add(peer, from: nil) }
    }
    return ClusterStatusResult(status: merger.status, failures: failures, conflict: merger.conflict)
  }

  /// Returns all changes to `keys` that haven't been compacted, oldest first.
  package func history(of keys: Keys) async throws -> [Change<[UInt8]>] {
    guard case .status(let store) = try await inspect(.status) else {
      throw RoostError.unexpectedReply
    }
    // The initial revision has no changes, so an empty store needs no watch.
    let first = max(store.oldestRevision, Revision.initial.rawValue + 1)
    do {
      return try await changes(of: keys, from: first, to: store.revision)
    } catch let error as RoostError where error.code == .compacted {
      return try await changes(of: keys, from: error.detail, to: store.revision)
    }
  }

  private func changes(
    of keys: Keys,
    from first: UInt64,
    to last: UInt64
  ) async throws -> [Change<[UInt8]>] {
    guard first <= last else { return [] }
    var request = WatchRequest(watch: 0, range: keys.range, start: Revision(first))
    request.wantsProgress = true
    let handle = try await watch(request)
    var changes: [Change<[UInt8]>] = []
    while true {
      guard case .changes(let batch, let revision, let isComplete) = try await handle.next() else {
        continue
      }
      for change in batch where change.entry.modified.rawValue <= last {
        changes.append(Change(change, below: ""))
      }
      if isComplete, revision.rawValue >= last { return changes }
    }
  }

  /// Calls `body` with each page of a range, reading all pages at the same revision.
  package func forEachPage(
    of keys: Keys,
    _ query: PageQuery,
    _ body: (_ entries: [Entry<[UInt8]>], _ revision: UInt64) async throws -> Void
  ) async throws {
    var pages = PageReader(self, keys, query)
    while let page = try await pages.next() { try await body(page, pages.revision) }
  }
}

extension Entry where Value == [UInt8] {
  /// The wire representation of the entry.
  package var wire: KeyValue {
    KeyValue(
      key: path.bytes,
      value: value,
      revisions: (Revision(created.rawValue), Revision(modified.rawValue)),
      version: version,
      lease: lease?.rawValue ?? 0
    )
  }
}

extension CallResult {
  fileprivate var unreachableFailure: CallFailure? {
    if case .failed(let failure) = self, failure.reason == .unreachable { failure } else { nil }
  }

  var nodeStatus: NodeStatus? {
    guard case .replied(let bytes) = self else { return nil }
    return try? NodeStatus(decodingAll: bytes)
  }

  fileprivate var clusterStatus: ClusterStatus? {
    guard case .replied(let bytes) = self else { return nil }
    return try? ClusterStatus(decodingAll: bytes)
  }

  /// The code with which a node refused to report its status to this caller, if it did.
  var denial: ErrorCode? {
    guard nodeStatus == nil, case .replied(let bytes) = self,
      case .failure(let failure)? = try? Reply(decodingAll: bytes),
      failure.code == .permissionDenied || failure.code == .notAuthenticated
    else { return nil }
    return failure.code
  }

  /// Returns the error message for a call to `address` that didn't produce a node status.
  func failureMessage(at address: String) -> String {
    if case .failed(let failure) = self {
      return failure.endpoints.first { $0.address == address }?.failure ?? "timed out"
    }
    guard case .replied(let bytes) = self, let reply = try? Reply(decodingAll: bytes),
      case .failure(let failure) = reply
    else { return "invalid response; check that the client and server versions match" }
    return RoostError(failure).description
  }
}
