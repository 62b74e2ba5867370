import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// A backup file that is downloaded from a node in chunks.
///
///     var backup = try await cluster.admin.beginBackup()
///     while let chunk = try await backup.next() { write(chunk) }
///
/// The backup is a point-in-time snapshot. Unless it is local, it includes every write acknowledged
/// before it began. The file is complete and valid once ``next()`` returns `nil`.
public struct BackupStream: Sendable {
  /// The address of the node that serves the backup.
  package var address: String { cluster.configuration.endpoints[endpoint] }
  /// The store revision that the backup captures.
  public let revision: StoreRevision
  /// The total size of the keys and values in bytes, which is slightly less than the file size.
  public let contentBytes: Int
  /// The number of bytes received so far.
  package private(set) var byteCount = 0
  /// The status of the node shortly before the backup began, if it reported one.
  package let source: MemberState?
  private let cluster: ClusterClient
  private let endpoint: Int
  private let id: UInt64
  private var isFinished = false

  init(_ start: BackupStart, of cluster: ClusterClient, at endpoint: Int, source: MemberState?) {
    self.source = source
    revision = StoreRevision(start.revision.rawValue)
    contentBytes = Int(clamping: start.contentByteCount)
    id = start.id
    self.cluster = cluster
    self.endpoint = endpoint
  }

  /// Downloads the next chunk of the backup.
  ///
  /// - Returns: The chunk, or `nil` if the backup is complete.
  /// - Throws: ``RoostError`` if the node stops or doesn't respond. Start a new backup to retry.
  public mutating func next() async throws -> [UInt8]? {
    guard !isFinished else { return nil }
    let request = BackupRequest.part(of: id, from: UInt64(byteCount))
    guard case .part(_, let isLast, let bytes) = try await cluster.send(request, at: endpoint)
    else {
      throw RoostError.unexpectedReply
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
  /// Starts a backup that includes every write acknowledged so far.
  ///
  /// The backup is taken from a follower if possible.
  ///
  /// - Returns: A stream of the backup file's contents.
  /// - Throws: ``RoostError`` if no member can serve a backup, or if several clusters could.
  public func beginBackup() async throws -> BackupStream {
    try await cluster.withDeadline {
      // If one address stands for the cluster, this read finds a node that is current.
      _ = try await cluster.revision()
      return try await beginBackup(.begin)
    }
  }

  /// Starts a backup of one node's state, which works without a quorum.
  ///
  /// The backup is taken from the reachable member that has applied the most entries. It may lack
  /// acknowledged writes.
  ///
  /// - Returns: A stream of the backup file's contents.
  /// - Throws: ``RoostError`` if no member can serve a backup, or if several clusters could.
  public func beginLocalBackup() async throws -> BackupStream {
    try await cluster.withDeadline { try await beginBackup(.beginLocal) }
  }

  /// Sends the request to each member in order of preference until one starts a backup.
  private func beginBackup(_ request: BackupRequest) async throws -> BackupStream {
    func rank(_ report: MemberReport) -> UInt64 {
      guard let node = report.status else { return 0 }
      return request == .begin && node.role == .leader ? 0 : node.applied + 1
    }
    let responses = await cluster.memberReports()
    let reports = responses.map(\.report)
    // A node that withholds its status is tried too, so that its error names the right permission.
    let candidates = reports.enumerated().filter { endpoint, report in
      report.status.map { $0.role != .nonMember }
        ?? (responses[endpoint].denial == .permissionDenied)
    }
    if Set(candidates.compactMap(\.element.status?.identity)).count > 1 {
      throw RoostError(.invalid, "the endpoints belong to different clusters; list only one")
    }
    var firstError: (any Error)?
    for (endpoint, report) in candidates.sorted(by: { rank($0.element) > rank($1.element) }) {
      do {
        guard case .started(let start) = try await cluster.send(request, at: endpoint) else {
          throw RoostError.unexpectedReply
        }
        return BackupStream(start, of: cluster, at: endpoint, source: report.status)
      } catch {
        firstError = firstError ?? error
      }
    }
    if let firstError { throw firstError }
    if request == .beginLocal, reports.allSatisfy({ $0.status?.role == .nonMember }) {
      throw RoostError(Failure(.notMember))
    }
    // No member reported its status. Send a regular query to surface the underlying error.
    _ = try await cluster.send(.query(.serializable, .status))
    throw RoostError(.unreachable, "no member is available to serve a backup; retry later")
  }
}

extension ClusterClient {
  fileprivate func send(_ request: BackupRequest, at endpoint: Int) async throws -> BackupReply {
    let timeout = clock.now.duration(to: callDeadline)
    let completion = await engine.call(.backup(endpoint: endpoint, request), within: timeout)
    switch completion.result {
    case .failed(let failure): throw RoostError.error(for: failure, of: self)
    case .replied(let bytes):
      guard let reply = try? BackupReply(decodingAll: bytes) else {
        throw RoostError.unexpectedReply
      }
      if case .failure(let failure) = reply {
        // The node discarded the backup, either on restart or after a minute of inactivity.
        guard failure.code != .alreadyAcknowledged else {
          throw RoostError(.unreachable, "the backup expired on the node; start a new backup")
        }
        guard failure.code != .unsupported || failure.bytes.isEmpty else {
          let reason = String(decoding: failure.bytes, as: UTF8.self)
          throw RoostError(.unreadable, "the node cannot create a backup: \(reason)")
        }
        throw RoostError(failure)
      }
      return reply
    }
  }
}
