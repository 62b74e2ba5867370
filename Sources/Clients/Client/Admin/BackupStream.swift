import RoostBase
import RoostClientCore
import RoostWire

/// A backup that is being taken: the bytes of its file, part by part.
///
///     var backup = try await cluster.admin.beginBackup()
///     while let part = try await backup.next() { write(part) }
///
/// It has everything that was acknowledged before it began, and is of one moment. The bytes are whole and sound once ``next()`` has
/// answered nil.
public struct BackupStream: Sendable {
  /// The node whose state it is.
  public let address: String
  /// The revision of the store that it has.
  public let revision: UInt64
  /// Bytes of keys and values in it; all bytes are a little more.
  public let contentBytes: Int
  /// How many bytes have come.
  public private(set) var byteCount = 0
  private let cluster: Cluster
  private let endpoint: Int
  private let id: UInt64
  private var isFinished = false

  init(_ start: BackupStart, of cluster: Cluster, at endpoint: Int) {
    address = cluster.configuration.endpoints[endpoint]
    revision = start.revision.rawValue
    contentBytes = Int(clamping: start.contentByteCount)
    id = start.id
    self.cluster = cluster
    self.endpoint = endpoint
  }

  /// The next bytes, or nil after the last.
  ///
  /// - Throws: If the node has stopped or does not answer; begin anew then, with another one.
  public mutating func next() async throws -> [UInt8]? {
    guard !isFinished else { return nil }
    let request = BackupRequest.part(of: id, from: UInt64(byteCount))
    guard case .part(_, let isLast, let bytes) = try await cluster.send(request, at: endpoint)
    else {
      throw ClientError.unexpectedReply
    }
    byteCount += bytes.count
    if isLast {
      isFinished = true
      _ = try? await cluster.send(.end(id), at: endpoint)
    }
    return bytes
  }
}

extension Admin {
  /// Begins a backup of everything that is acknowledged by now, from a follower if one can give it.
  public func beginBackup() async throws -> BackupStream {
    var refusal: (any Error)?
    for endpoint in await backupEndpoints() {
      do {
        guard case .begun(let start) = try await cluster.send(.begin, at: endpoint) else {
          throw ClientError.unexpectedReply
        }
        return BackupStream(start, of: cluster, at: endpoint)
      } catch {
        refusal = error
      }
    }
    if let refusal { throw refusal }
    // Nobody has said how it is, so this says why.
    _ = try await cluster.send(.query(.linearizable, .status))
    throw ClientError(.unreachable, "no member of the cluster can give a backup now; try again")
  }

  /// Followers first, those that have applied most before the others, and the leader last.
  private func backupEndpoints() async -> [Int] {
    let states = await status().enumerated().compactMap { place, report in
      report.status.map { (place: place, state: $0) }
    }
    let members = states.filter { $0.state.role != .outsider }
    let ordered = members.sorted { left, right in
      let (isLeft, isRight) = (left.state.role == .leader, right.state.role == .leader)
      return isLeft == isRight ? left.state.applied > right.state.applied : isRight
    }
    return ordered.map(\.place)
  }
}

extension Cluster {
  fileprivate func send(_ request: BackupRequest, at endpoint: Int) async throws -> BackupReply {
    let limit = max(configuration.timeout, .seconds(5))
    let end = await engine.call(.backup(endpoint: endpoint, request), within: limit)
    switch end.result {
    case .failed(let failure): throw ClientError.error(for: failure)
    case .answered(let bytes):
      guard let reply = try? BackupReply(decodingAll: bytes) else {
        throw ClientError.unexpectedReply
      }
      if case .failure(let failure) = reply {
        // The node has forgotten the backup: it has started anew, or nobody asked for a minute.
        guard failure.code != .alreadyAcknowledged else {
          throw ClientError(.unreachable, "the node has ended the backup; begin anew")
        }
        throw ClientError(failure)
      }
      return reply
    }
  }
}
