import RoostBase
import RoostWire

/// A connection's progress toward being accepted as a member's or a user's, which determines its
/// timeout and who pays for it.
///
/// `Docs/ARCHITECTURE.md` has a diagram of the states.
struct Admission: Sendable {
  /// The identity of the remote endpoint, as established by the handshake.
  enum Peer: Hashable, Sendable {
    case unknown
    case client
    case member(NodeID)
  }

  enum Event: Sendable {
    /// TCP has connected, and the remaining handshakes have the given deadline.
    case didOpenSocket(until: Instant)
    case didStartReading(until: Instant)
    case didIdentifyClient
    /// The client lacks a required certificate.
    case didIdentifyProbe
    /// The peer has proved that it is a member, or the evidence for that has changed.
    case didIdentifyMember(NodeID, PeerEvidence)
    case didServePublicRequest(until: Instant)
    /// The client keeps the connection as a spare, and has had no request to log in with.
    case didIdle(until: Instant)
    /// The client belongs to a user. It has no credential if none has needed a check.
    case didAdmit(AccountID, Credential?)
    /// The client's credential is gone, or its user has no room for it.
    case didRevoke(until: Instant)
    case didBeginClosing
  }

  enum Action: Equatable, Sendable {
    case none
    case moveCharge(to: AccountID)
  }

  /// A step that a connection didn't complete in time.
  enum Timeout: Sendable { case dial, handshake, login }

  private enum State: Sendable {
    /// An outbound connection that hasn't received a handshake reply.
    case dialing(until: Instant)
    /// An inbound connection that hasn't been read yet.
    case queued(until: Instant)
    /// An inbound connection, which is charged to the strangers unless it is the owner's.
    case handshaking(AccountID, until: Instant)
    /// A client that may make one health check within the handshake's timeout.
    case probing(until: Instant)
    /// A client that hasn't logged in.
    case anonymous(until: Instant)
    case client(AccountID, Credential?)
    case member(NodeID, PeerEvidence)
    /// A connection that is no longer read, and closes once its output has been sent.
    case closing(Peer, AccountID, until: Instant)
    /// A free slot of the table.
    case closed
  }

  private var state: State

  private init(_ state: State) { self.state = state }

  static var closed: Self { Self(.closed) }

  static func outbound(until deadline: Instant) -> Self { Self(.dialing(until: deadline)) }

  static func inbound(until deadline: Instant) -> Self { Self(.queued(until: deadline)) }

  /// Returns the state of a client that has access to the node's files, and so skips the queue.
  static func owner(_ account: AccountID, until deadline: Instant) -> Self {
    Self(.handshaking(account, until: deadline))
  }

  static func worker(of account: AccountID) -> Self { Self(.client(account, nil)) }

  // MARK: Events

  /// Makes the transition for an event, and traps if the event can't occur in the current state.
  mutating func handle(_ event: Event) -> Action {
    let previousAccount = account
    state = state(after: event)
    return account == previousAccount ? .none : .moveCharge(to: account)
  }

  private func state(after event: Event) -> State {
    switch (state, event) {
    case (.closed, _): preconditionFailure("a closed connection has no events")
    case (.closing, _): state
    case (_, .didBeginClosing): .closing(peer, account, until: deadline)
    case (.dialing, .didOpenSocket(let deadline)): .dialing(until: deadline)
    case (.queued, .didStartReading(let deadline)): .handshaking(.strangers, until: deadline)
    case (.handshaking(let account, let deadline), .didIdentifyClient):
      account.isUser ? .client(account, nil) : .anonymous(until: deadline)
    case (.handshaking(_, let deadline), .didIdentifyProbe): .probing(until: deadline)
    case (.dialing, .didIdentifyMember(let id, let evidence)),
      (.handshaking, .didIdentifyMember(let id, let evidence)),
      (.member, .didIdentifyMember(let id, let evidence)):
      .member(id, evidence)
    case (.anonymous, .didServePublicRequest(let deadline)), (.client, .didRevoke(let deadline)):
      .anonymous(until: deadline)
    case (.anonymous(let old), .didIdle(let new)): .anonymous(until: max(old, new))
    case (.probing, .didServePublicRequest), (.client, .didServePublicRequest),
      (.anonymous, .didRevoke):
      state
    // A probe stops needing a certificate if auth is enabled in the meantime.
    case (.anonymous, .didAdmit(let account, let credential)),
      (.probing, .didAdmit(let account, let credential)),
      (.client, .didAdmit(let account, let credential)):
      .client(account, credential)
    // The illegal pairs are listed so that a new state or event needs a decision for each pair.
    case (.dialing, .didStartReading), (.dialing, .didIdentifyClient),
      (.dialing, .didIdentifyProbe), (.dialing, .didServePublicRequest), (.dialing, .didIdle),
      (.dialing, .didAdmit), (.dialing, .didRevoke),
      (.queued, .didOpenSocket), (.queued, .didIdentifyClient), (.queued, .didIdentifyProbe),
      (.queued, .didIdentifyMember), (.queued, .didServePublicRequest), (.queued, .didIdle),
      (.queued, .didAdmit), (.queued, .didRevoke),
      (.handshaking, .didOpenSocket), (.handshaking, .didStartReading),
      (.handshaking, .didServePublicRequest), (.handshaking, .didIdle), (.handshaking, .didAdmit),
      (.handshaking, .didRevoke),
      (.probing, .didOpenSocket), (.probing, .didStartReading), (.probing, .didIdentifyClient),
      (.probing, .didIdentifyProbe), (.probing, .didIdentifyMember), (.probing, .didIdle),
      (.probing, .didRevoke),
      (.anonymous, .didOpenSocket), (.anonymous, .didStartReading),
      (.anonymous, .didIdentifyClient), (.anonymous, .didIdentifyProbe),
      (.anonymous, .didIdentifyMember),
      (.client, .didOpenSocket), (.client, .didStartReading), (.client, .didIdentifyClient),
      (.client, .didIdentifyProbe), (.client, .didIdentifyMember), (.client, .didIdle),
      (.member, .didOpenSocket), (.member, .didStartReading), (.member, .didIdentifyClient),
      (.member, .didIdentifyProbe), (.member, .didServePublicRequest), (.member, .didIdle),
      (.member, .didAdmit), (.member, .didRevoke):
      preconditionFailure("a connection can't have this event in its current state")
    }
  }

  /// Returns the timeout that has expired, if any.
  func expiredTimeout(hasUnreadInput: Bool, now: Instant) -> Timeout? {
    guard now >= deadline else { return nil }
    switch state {
    case .dialing: return .dial
    // The time in the queue doesn't count against the client.
    case .queued: return hasUnreadInput ? nil : .handshake
    case .handshaking, .probing: return .handshake
    case .anonymous, .closing: return .login
    case .client, .member, .closed: return nil
    }
  }

  // MARK: Properties

  @inline(__always) var peer: Peer {
    switch state {
    case .dialing, .queued, .handshaking, .closed: .unknown
    case .probing, .anonymous, .client: .client
    case .member(let id, _): .member(id)
    case .closing(let peer, _, _): peer
    }
  }

  var account: AccountID {
    switch state {
    case .dialing, .member, .closed: .members
    case .queued: .newcomers
    case .probing, .anonymous: .strangers
    case .handshaking(let account, _), .client(let account, _), .closing(_, let account, _): account
    }
  }

  /// The time by which the peer must have authenticated, or `distantFuture` once it has.
  @inline(__always) var deadline: Instant {
    switch state {
    case .dialing(let deadline), .queued(let deadline), .handshaking(_, let deadline),
      .probing(let deadline), .anonymous(let deadline), .closing(_, _, let deadline):
      deadline
    case .client, .member, .closed: .distantFuture
    }
  }

  /// The client's last credential that was accepted while auth was enabled.
  @inline(__always) var credential: Credential? {
    if case .client(_, let credential) = state { credential } else { nil }
  }

  /// The evidence on which a member was accepted, or `nil` in any other state.
  var evidence: PeerEvidence? { if case .member(_, let evidence) = state { evidence } else { nil } }

  /// Whether an inbound connection has yet to authenticate, so that it is limited and evictable.
  @inline(__always) var isStranger: Bool { !isDialing && deadline != .distantFuture }

  /// Whether the handshake is complete.
  var isEstablished: Bool { if case .probing = state { false } else { peer != .unknown } }

  @inline(__always) var isClient: Bool { if case .client = peer { true } else { false } }
  @inline(__always) var isMember: Bool { if case .member = peer { true } else { false } }
  @inline(__always) var isDialing: Bool { if case .dialing = state { true } else { false } }
  @inline(__always) var isQueued: Bool { if case .queued = state { true } else { false } }
  @inline(__always) var isClosing: Bool { if case .closing = state { true } else { false } }
  var isClosed: Bool { if case .closed = state { true } else { false } }
}
