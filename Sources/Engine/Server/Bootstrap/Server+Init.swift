import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Handling of an operator's requests to create the cluster. See ``CreationAttempt``.
extension Server {
  var existingClusterReply: InitReply {
    // A power failure could still undo the creation.
    if bootstrap == nil, replica.consensus.durableIndex == .zero, replica.consensus.snapshot == nil
    {
      return InitReply(.blocked, "node \(settings.id) is writing its first log entry")
    }
    return InitReply(.exists, "node \(settings.id) already has data", identity: identity)
  }

  /// Handles a client's request, forwarding it to the founder if necessary.
  mutating func handleInitRequest(
    _ body: borrowing Span<UInt8>,
    from client: ClientTicket
  ) throws(WireError) {
    let request = try InitRequest(decodingAll: body)
    guard canCreateCluster(on: ConnectionID(token: client.connection)) else {
      let requirement =
        settings.encryption == .off
        ? "the admin socket of a node, because the cluster has no TLS and isn't on loopback"
        : "the certificate of the user \(Credential.adminName), or the admin socket of a node"
      let failure = Failure.permissionDenied("creating a cluster requires \(requirement)")
      return sendReply(failure.encoded().span, to: client)
    }
    if request.identity == .zero, bootstrap != nil {
      recordAction(request.backupByteCount == 0 ? "cluster.init" : "cluster.restore", to: client)
    }
    guard bootstrap != nil, replica.consensus.isNewCluster, !isWaitingFounder else {
      return sendReply(perform(request).encoded().span, to: client)
    }
    guard let founder = settings.peers.first, let link = peers.connection(to: founder.id, .bulk)
    else { return sendReply(missingFounderReply.encoded().span, to: client) }
    if let previous = bootstrap?.forwardedRequest?.client {
      sendReply(Self.contentionReply.encoded().span, to: previous)
    }
    let correlationID = context.random.next()
    bootstrap?.forwardedRequest = (client, correlationID)
    connections[link].outbox.appendFrame(.forwardInit, correlationID: correlationID, body)
    connections.scheduleFlush(link)
  }

  /// Handles a request that another initial member has authorized and forwarded.
  mutating func handleForwardedInit(
    _ body: borrowing Span<UInt8>,
    correlationID: UInt64,
    on id: ConnectionID
  ) throws(WireError) {
    guard
      connections[id].admission.evidence?.matchesAddress == true || settings.encryption != .required
    else {
      throw .invalid("frame kind on this connection")
    }
    let reply = perform(try InitRequest(decodingAll: body))
    guard hasConnection(id) else { return }
    append(to: id) { output in
      output.appendFrame(.forwardInitReply, correlationID: correlationID) {
        reply.encode(into: &$0)
      }
    }
  }

  mutating func handleForwardedInitReply(_ body: borrowing Span<UInt8>, correlationID: UInt64) {
    guard let request = bootstrap?.forwardedRequest, request.correlationID == correlationID else {
      return
    }
    bootstrap?.forwardedRequest = nil
    sendReply(body, to: request.client)
  }

  /// Returns whether a client may create the cluster, which has no users yet.
  private func canCreateCluster(on id: ConnectionID) -> Bool {
    if connections[id].source.isOwner { return true }
    guard settings.encryption == .off else {
      return connections[id].certificate?.commonName == Credential.adminName
    }
    return isLoopbackPeer(id)
  }

  private static var contentionReply: InitReply {
    InitReply(.blocked, "another 'kvctl init' is in progress")
  }

  private var missingFounderReply: InitReply {
    if let peer = bootstrap?.peerWithData {
      return InitReply(.refused, "node \(peer) already has data")
    }
    guard let founder = settings.peers.first else {
      return InitReply(.refused, "node \(settings.id) has no peers, so it can only join a cluster")
    }
    let text = "node \(founder.id) at \(founder.address) isn't connected to node \(settings.id)"
    return InitReply(.blocked, "\(text). \(CreationAttempt.unreachableAdvice)")
  }

  // MARK: On the founder

  private mutating func perform(_ request: InitRequest) -> InitReply {
    guard isWaitingFounder else {
      let isEmpty = bootstrap != nil && replica.consensus.isNewCluster
      return isEmpty ? missingFounderReply : existingClusterReply
    }
    guard settings.creationMode == .onRequest else {
      let fix = "remove it to use init, or pass it to every node"
      return InitReply(.refused, "node \(settings.id) was started with --bootstrap; \(fix)")
    }
    // The client learns the identity before anything is created, so that it can tell its own
    // cluster from an existing one even if a later reply is lost.
    guard request.identity == bootstrap?.attempt?.identity else { return beginAttempt(request) }
    bootstrap?.attempt?.lastRequestAt = context.now
    receivePart(of: request)
    guard let attempt = bootstrap?.attempt else { return Self.contentionReply }
    if case .saving(let notes) = attempt.stage {
      return InitReply(.creating, notes.joined(separator: "\n"), identity: attempt.identity)
    }
    guard let obstacle = obstacle(to: attempt) else {
      createCluster(attempt)
      return perform(request)
    }
    if obstacle.stage == .refused { discardAttempt() }
    return obstacle
  }

  private mutating func beginAttempt(_ request: InitRequest) -> InitReply {
    if let other = bootstrap?.attempt {
      guard other.isAbandoned(after: CreationAttempt.contentionTimeout, now: now) else {
        return Self.contentionReply
      }
      discardAttempt()
    }
    var members = settings.peers
    for (id, address) in request.members.sorted(by: { $0.key < $1.key })
    where !members.contains(where: { $0.id == id }) {
      guard settings.host(address) != nil else {
        return InitReply(.refused, "invalid address '\(address)' of node \(id)")
      }
      members.append(ServerSettings.Peer(id: id, address: address))
    }
    guard members.count <= Membership.memberLimit else {
      return InitReply(.refused, "too many members (limit \(Membership.memberLimit))")
    }
    let isRestore = request.backupByteCount > 0
    if !isRestore, settings.encryption != .off, let reason = peerTLSObstacle(among: members) {
      return InitReply(.refused, reason)
    }
    var attempt = CreationAttempt(
      identity: ClusterIdentity(random: &context.random),
      members: members.sorted { $0.id < $1.id },
      stage: isRestore ? .receiving(offset: 0) : .empty
    )
    attempt.lastRequestAt = now
    bootstrap?.attempt = attempt
    reconcileLinks()
    return InitReply(.blocked, "waiting for the other nodes", identity: attempt.identity)
  }

  /// Passes the next part of a backup to the driver, and has it load the backup after the last one.
  private mutating func receivePart(of request: InitRequest) {
    guard case .receiving(request.offset)? = bootstrap?.attempt?.stage, !request.part.isEmpty else {
      return
    }
    steps.append(.restore(.write(request.part, offset: request.offset), for: request.identity))
    let end = request.offset + UInt64(request.part.count)
    guard end >= request.backupByteCount else {
      bootstrap?.attempt?.stage = .receiving(offset: end)
      return
    }
    bootstrap?.attempt?.stage = .loading("")
    let load = RestoreStep.load(revisionBump: request.revisionBump, salvages: request.salvages)
    steps.append(.restore(load, for: request.identity))
  }
}
