/// The party that a connection's memory and work are charged to.
///
/// Each user that is connected has an account. Without auth, all clients share one. The fixed
/// accounts pay for all other connections. An inbound connection starts in ``newcomers``, moves to
/// ``strangers`` when the node first reads it, and ends in ``members`` or in its user's account.
struct AccountID: Hashable, Sendable {
  let index: Int

  /// The connections to and from other members, which the pool doesn't limit.
  static let members = AccountID(index: 0)
  /// The inbound connections that haven't been read yet.
  static let newcomers = AccountID(index: 1)
  /// The scheduler's queue for strangers whose TLS handshake the node has answered.
  ///
  /// Their memory is charged to ``strangers``.
  static let handshakes = AccountID(index: 2)
  /// The kernel's buffers for the connections of ``newcomers`` and ``strangers``.
  ///
  /// Newcomers aren't read while the strangers' memory is nearly full. If their unread input
  /// counted toward that memory, it would stay full.
  static let sockets = AccountID(index: 3)
  /// The connections that have been read, but haven't completed their handshake or logged in.
  static let strangers = AccountID(index: 4)

  var isUser: Bool { index > Self.strangers.index }
  /// Whether the account's connections belong to neither a user nor a member.
  var isAnonymous: Bool { self == .newcomers || self == .strangers }
}

/// The memory that is charged for one connection.
struct MemoryCharge: Equatable, Sendable {
  var account = AccountID.members
  /// The memory that stays until the client releases it, such as TLS state and watches.
  var stateByteCount = 0
  /// The requests and responses in transit.
  var bufferByteCount = 0
  /// The memory that is charged to ``AccountID/sockets`` instead of ``account``.
  var socketByteCount = 0

  /// Returns the part of the charge that an account pays, or `nil` if it isn't involved.
  func byteCount(paidBy id: AccountID) -> Int? {
    if id == .sockets, socketByteCount > 0 { return socketByteCount }
    return id == account ? stateByteCount + bufferByteCount : nil
  }
}
