import RoostBase
import RoostClientCore
import RoostValues
package import RoostWire

// What `kvctl` asks beyond the public interface, in the protocol's own types.

/// How a cluster is, and which endpoints did not say.
package struct ClusterStatusResult: Sendable {
  /// What the nodes know together; nil if none answered.
  package let status: ClusterStatus?
  /// Endpoints that did not answer, with the reason.
  package let failures: [ClientError.EndpointFailure]
}

extension Cluster {
  /// Asks for a list or a report.
  package func inspect(_ query: Query) async throws -> Inspection {
    let reply = try await send(.query(.linearizable, query))
    guard case .inspection(let inspection) = reply else { throw ClientError.unexpectedReply }
    return inspection
  }

  /// Changes users; answers whether rights are checked and who got a token, where that was asked.
  package func change(_ users: UserChange) async throws -> Inspection? {
    guard case .inspection(let inspection) = try await run(.user(users)) else { return nil }
    return inspection
  }

  /// Asks every endpoint how it is and how the cluster is, and puts together what they say.
  ///
  /// A node that the others don't reach may answer here, and what a node says of itself is newer than what it told another one.
  package func status(within limit: Duration = .seconds(2)) async -> ClusterStatusResult {
    let answers = await withTaskGroup(of: (Int, CallResult, CallResult).self) { group in
      for index in configuration.endpoints.indices {
        group.addTask {
          async let own = self.engine.call(.status(endpoint: index), within: limit).result
          async let all = self.engine.call(.cluster(endpoint: index), within: limit).result
          return (index, await own, await all)
        }
      }
      var answers: [(Int, CallResult, CallResult)] = []
      for await answer in group { answers.append(answer) }
      return answers.sorted { $0.0 < $1.0 }
    }
    var nodes: [NodeID: NodeStatus] = [:]
    var asked: NodeID?
    var failures: [ClientError.EndpointFailure] = []
    for (index, own, all) in answers {
      let address = configuration.endpoints[index]
      if case .failed(let failure) = own {
        let reason = failure.endpoints.first { $0.address == address }?.failure
        failures.append(.init(address: address, failure: reason ?? "no answer in time"))
        continue
      }
      guard case .answered(let bytes) = own, let node = try? NodeStatus(decodingAll: bytes) else {
        failures.append(.init(address: address, failure: own.failureMessage))
        continue
      }
      nodes[node.node] = node
      asked = asked ?? node.node
      guard case .answered(let bytes) = all,
        let cluster = try? ClusterStatus(decodingAll: bytes)
      else { continue }
      for other in cluster.nodes where nodes[other.node] == nil { nodes[other.node] = other }
    }
    let status = asked.map { ClusterStatus(asked: $0, nodes: Array(nodes.values)) }
    return ClusterStatusResult(status: status, failures: failures)
  }

  /// Every change of some keys that the history still has, oldest first.
  package func history(of keys: Keys) async throws -> [Change<[UInt8]>] {
    guard case .status(let store) = try await inspect(.status) else {
      throw ClientError.unexpectedReply
    }
    do {
      return try await changes(of: keys, from: max(store.oldestRevision, 1), to: store.revision)
    } catch let error as ClientError where error.code == .compacted {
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
      guard case .changes(let told, let revision, let isWhole) = try await handle.next() else {
        continue
      }
      for change in told where change.entry.modified.rawValue <= last {
        changes.append(try Change(change, below: ""))
      }
      if isWhole, revision.rawValue >= last { return changes }
    }
  }

  /// Reads a range page after page, all as it was at the revision of the first one.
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
  /// The same as the protocol has it.
  package var wire: KeyValue {
    KeyValue(
      key: path.bytes,
      value: value,
      revisions: (Revision(created), Revision(modified)),
      version: version,
      lease: lease ?? 0
    )
  }
}

extension CallResult {
  /// Why a node does not say how it is, though it has answered.
  var failureMessage: String {
    guard case .answered(let bytes) = self, let reply = try? Reply(decodingAll: bytes),
      case .failure(let failure) = reply
    else { return "its answer is not understood; is it of another version?" }
    return failure.code.message
  }
}
