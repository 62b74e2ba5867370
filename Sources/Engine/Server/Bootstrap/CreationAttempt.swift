package import RoostBase
import RoostRaft
package import RoostReplica
import RoostStore
import RoostWire

/// The founder's attempt to create a cluster.
///
/// The founder is the configured peer with the lowest ID. No other node creates the cluster, and
/// the founder makes one attempt at a time, so concurrent requests can't create two clusters.
///
/// 1. The founder draws the identity and dials the initial members.
/// 2. For a restore, its driver receives and loads the backup.
/// 3. Once every member has recently reported that it is empty, the founder writes the initial
///    membership, either in the first log entry or in a snapshot along with the initial data.
/// 4. It wins an election and replicates the entry or snapshot like any other.
///
/// Nothing is durable before step 3, and no request is needed after it.
struct CreationAttempt: Sendable {
  enum Stage: Sendable {
    /// The cluster will start without data.
    case empty
    case receiving(offset: UInt64)
    /// The driver is loading the backup, and has reported the given progress.
    case loading(String)
    case loaded(InitialData)
    case saving(notes: [String])
    case failed(String)
  }

  /// The time without a request after which another client's attempt can replace this one.
  static let contentionTimeout = Duration.seconds(3)
  /// The time without a request after which the attempt's backup is discarded.
  static let idleTimeout = Duration.seconds(60)

  static let unreachableAdvice = "If that host is gone for good, remove it from every node's peers"

  let identity: ClusterIdentity
  /// The initial members, including the founder, sorted by ID.
  let members: [ServerSettings.Peer]
  var stage: Stage
  /// The time of the last `InitRequest`, or `nil` if the attempt follows from the configuration.
  var lastRequestAt: Instant?

  var isSaving: Bool { if case .saving = stage { true } else { false } }

  /// Returns whether the client has been silent for `timeout`, and nothing is being written.
  func isAbandoned(after timeout: Duration, now: Instant) -> Bool {
    !isSaving && lastRequestAt.map { now >= $0.advanced(by: timeout) } ?? false
  }
}

/// The driver's part in restoring a backup that a client sends.
package enum RestoreStep: Sendable {
  /// Write a part of the backup to a temporary file.
  case write([UInt8], offset: UInt64)
  /// Load and remove that file, and call ``Server/didLoadBackup(_:for:)``.
  case load(revisionBump: UInt64, salvages: Bool)
  /// Remove that file.
  case discard
}

/// The progress or result of loading a backup.
package enum RestoreEvent: Sendable {
  case progress(String)
  case loaded(InitialData)
  case failed(String)
}

extension Server {
  /// Whether this node is going to restore the backup in its configuration, which the driver must
  /// load and pass to ``didLoadBackup(_:for:)``.
  package var awaitsConfiguredBackup: Bool { isWaitingFounder && settings.creationMode == .restore }

  /// Handles the driver's report about a backup, where `identity` is `nil` for the configured one.
  package mutating func didLoadBackup(_ event: RestoreEvent, for identity: ClusterIdentity? = nil) {
    guard let attempt = bootstrap?.attempt, attempt.identity == identity ?? attempt.identity else {
      return
    }
    switch event {
    case .progress(let text): bootstrap?.attempt?.stage = .loading(text)
    case .loaded(let data): bootstrap?.attempt?.stage = .loaded(data)
    case .failed(let reason): bootstrap?.attempt?.stage = .failed(reason)
    }
  }

  /// Ends the attempt if it was waiting for the snapshot that couldn't be saved.
  mutating func didFailToSaveInitialData(_ reason: String) {
    guard bootstrap?.attempt?.isSaving == true else { return }
    let message = "node \(settings.id) cannot write the initial state: \(reason)"
    bootstrap?.attempt?.stage = .failed(message)
    if settings.creationMode != .onRequest { effects.exitError = .restoreFailed(message) }
  }

  /// Advances an attempt that follows from the configuration, or discards an abandoned one.
  mutating func advanceUnrequestedAttempt() {
    guard settings.creationMode != .onRequest else {
      let timeout = CreationAttempt.idleTimeout
      if bootstrap?.attempt?.isAbandoned(after: timeout, now: now) == true { discardAttempt() }
      return
    }
    guard let attempt = bootstrap?.attempt, !attempt.isSaving else { return }
    guard let obstacle = obstacle(to: attempt) else { return createCluster(attempt) }
    if case .loaded(let data) = attempt.stage, let reason = exposure(of: data, in: attempt) {
      effects.exitError = .unusableBackup(reason)
    } else if obstacle.stage == .refused, bootstrap?.hasLostDisk == false {
      logThrottled(.error, "cannot bootstrap: \(obstacle.text)")
    }
  }

  mutating func discardAttempt() {
    guard let identity = bootstrap?.attempt.take()?.identity else { return }
    steps.append(.restore(.discard, for: identity))
    reconcileLinks()
  }

  /// Returns the reason that the founder can't write the membership now, if there is one.
  func obstacle(to attempt: CreationAttempt) -> InitReply? {
    if let peer = bootstrap?.peerWithData {
      return InitReply(.refused, "node \(peer) already has data")
    }
    let others = attempt.members.filter { $0.id != settings.id }
    for member in others {
      guard let notice = bootstrap?[member.id], let reason = mismatch(notice, in: attempt) else {
        continue
      }
      return InitReply(.refused, "node \(member.id) at \(member.address) \(reason)")
    }
    for member in others
    where bootstrap?[member.id] == nil || peers.connection(to: member.id, .consensus) == nil {
      let reason = peers.lastFailureReason(of: member.id) ?? "no response"
      let text =
        "node \(settings.id) cannot reach node \(member.id) at \(member.address): \(reason)"
      let advice = CreationAttempt.unreachableAdvice
      return InitReply(.blocked, "\(text). \(advice)", identity: attempt.identity)
    }
    switch attempt.stage {
    case .empty, .saving: return nil
    case .receiving(let offset):
      return InitReply(.receiving, identity: attempt.identity, offset: offset)
    case .loading(let text): return InitReply(.loading, text, identity: attempt.identity)
    case .loaded(let data): return exposure(of: data, in: attempt).map { InitReply(.refused, $0) }
    case .failed(let reason): return InitReply(.refused, reason)
    }
  }

  /// Returns a phrase that says why the sender of a notice can't be an initial member, if it can't.
  private func mismatch(_ notice: BootstrapNotice, in attempt: CreationAttempt) -> String? {
    guard notice.condition == .empty else { return "is in contact with an existing cluster" }
    // A node with another founder could be included in two clusters at once.
    let members = attempt.members.map(\.id)
    guard notice.initialMembers.allSatisfy(members.contains),
      notice.initialMembers.first ?? settings.id == settings.id
    else {
      return """
        has the initial members \(notice.initialMembers), but node \(settings.id) has \(members); \
        configure the same peers on every node
        """
    }
    guard settings.creationMode != .onRequest, notice.creationMode != settings.creationMode else {
      return nil
    }
    return "wasn't started with the same --bootstrap and --restore options as node \(settings.id)"
  }

  /// Returns the reason that a backup's authentication setting doesn't suit the members, if any.
  private func exposure(of data: InitialData, in attempt: CreationAttempt) -> String? {
    if data.state.isAccessDenied, attempt.members.count == 1 { return nil }
    guard !data.state.isAuthEnabled else { return peerTLSObstacle(among: attempt.members) }
    let exposed = attempt.members.first {
      ($0.id == settings.id ? ownNotice : bootstrap?[$0.id])?.admitsAnonymousClients == true
    }
    return exposed.map {
      """
      authentication is off in the backup, and node \($0.id) has TLS without client certificates, \
      so any client would have full access; set 'tls-clients = require' on every node
      """
    }
  }

  /// Returns the reason that the members couldn't authenticate each other, if there is one.
  func peerTLSObstacle(among members: [ServerSettings.Peer]) -> String? {
    guard settings.encryption != .required else { return nil }
    return members.first { !settings.isLoopback($0.address) }.map {
      Self.peerTLSMessage($0.address)
    }
  }

  /// Writes the initial membership of an attempt that has no obstacle.
  mutating func createCluster(_ attempt: CreationAttempt) {
    let members = attempt.members.map { peer in
      let notice = peer.id == settings.id ? ownNotice : bootstrap?[peer.id]
      return Member(
        peer.id,
        incarnation: notice?.incarnation ?? .zero,
        contact: Array(peer.address.utf8)
      )
    }
    log(.info, "bootstrapping the cluster: all initial members responded")
    var data = InitialData(replica.state)
    if case .loaded(let restored) = attempt.stage {
      data = restored
    } else if attempt.lastRequestAt != nil, settings.encryption != .off {
      // With one entry for the membership and one to enable auth, a follower could get only the
      // first, and serve without auth. A snapshot arrives whole.
      data.state.createFirstAdmin()
    } else {
      replica.bootstrap(Membership(bootstrap: members, identity: attempt.identity), now: now)
      return finishBootstrapIfMember()
    }
    bootstrap?.attempt?.stage = .saving(notes: data.notes)
    steps.append(.store(.save(data.snapshot(members: members, identity: attempt.identity))))
  }
}
