/// The thresholds for the memory that connections hold, in bytes.
///
/// Most of them derive from three limits: one for the users' buffers, one for the users' state, and
/// one for the strangers. ``ClientMemoryPool`` explains these terms.
struct ClientMemoryLimits: Sendable {
  /// The state that each connection adds to its user's ceiling, which is enough for TLS.
  private static let ceilingPerConnection = 32 << 10

  /// The part of each connection's buffers that never has to wait, and counts as state instead.
  let allowance: Int
  /// The size of the requests in flight above which every connection's window is narrowed.
  let requestBacklog: Int
  /// The size of the users' buffers at which larger ones must wait.
  let buffers: Int
  /// The limit on the users' state, which is lower while the process is short of memory.
  private(set) var state: Int
  /// The value of ``state`` while the process has enough memory.
  private(set) var configuredState: Int
  /// The limit on all that strangers hold.
  private(set) var strangers: Int
  private let userCeiling: Int

  init(_ settings: ServerSettings) {
    allowance = settings.clientAllowanceBytes
    requestBacklog = settings.requestBacklogBytes
    buffers = settings.maxClientBufferBytes
    state = settings.maxClientStateBytes
    configuredState = settings.maxClientStateBytes
    strangers = settings.maxUnauthenticatedBytes
    userCeiling = settings.maxUserStateBytes
  }

  mutating func configure(state: Int, strangers: Int) {
    self.state = state
    configuredState = state
    self.strangers = strangers
  }

  /// Limits the users' state to what the strangers and the buffers may leave of `byteCount`.
  ///
  /// An eighth of the configured limit always remains, so that clients can still connect to a node
  /// whose data has filled it.
  mutating func fitState(in byteCount: Int) {
    state = min(max(byteCount - strangers - buffers, configuredState / 8), configuredState)
  }

  // MARK: The users' buffers

  /// The size of the orphaned requests that may wait for a commit indefinitely.
  ///
  /// Abandoning them fails every waiting write, which is worthwhile only if it frees much memory.
  var toleratedOrphans: Int { buffers / 8 }
  /// The size up to which codecs may add optional buffers, which leaves room for required ones.
  var optionalBuffers: Int { buffers / 8 * 5 }
  /// The size at which the closing of stalled clients ends, so that it doesn't restart at once.
  var buffersAfterClosingStalled: Int { buffers / 4 * 3 }
  /// The size above which watches stop replaying history.
  ///
  /// It exceeds ``buffers``, because a busy node stays at that limit and must still serve watches.
  var watchBuffers: Int { buffers + buffers / 8 }
  /// The size from which loans stop expiring.
  ///
  /// A client whose loan expires keeps its memory, and another client can then borrow more. Without
  /// this limit, a series of slow clients would grow the buffers without bound.
  var buffersWithoutLoanExpiry: Int { buffers / 2 * 3 }
  /// The size at which the buffers are *exhausted*, so that only the most necessary work continues.
  var exhaustedBuffers: Int { 2 * buffers }

  /// Returns whether a user holds so little that it needn't wait, although the buffers are full.
  ///
  /// This keeps one user from making the others wait. The share starts at a quarter of the limit,
  /// and shrinks as the total grows, but never below a thirty-second of the limit.
  func isSmallBufferShare(_ byteCount: Int, ofTotal total: Int) -> Bool {
    8 * byteCount < max(3 * buffers - total, buffers / 4)
  }

  // MARK: The users' state

  /// The state that an admin may have even if the users have taken all of it.
  ///
  /// An operator can therefore always connect to find and stop the cause.
  var adminReserve: Int { state / 16 }
  /// The size above which the server looks for a user that has outgrown its share.
  ///
  /// A user is evicted only if its excess is larger than the free state, which is impossible while
  /// half of the limit is free.
  var stateBeforeEviction: Int { state / 2 }
  /// The state that an eviction frees beyond the minimum, so that it doesn't restart at once.
  var stateEvictionMargin: Int { state / 16 }

  /// Returns the state that an ordinary user may add, which is negative if it exceeds its share.
  ///
  /// The share is three quarters of what the other users have left, up to a ceiling. A single user
  /// can thus use most of the node, but the next one always finds room. The others have left
  /// `free + used`, so the user may add `(free + used) * 3 / 4 - used`.
  func stateRoom(ofUserWith used: Int, connectionCount: Int, free: Int) -> Int {
    let ceiling = userCeiling + connectionCount * Self.ceilingPerConnection
    return min((3 * free - used) / 4, ceiling - used)
  }

  /// Returns the number of connections that a user may have while `free` others can be opened.
  ///
  /// As with state, this is three quarters of what the other users have left.
  static func connectionShare(free: Int) -> Int { 3 * free }

  // MARK: Strangers

  /// The size above which newcomers wait, and strangers that aren't valuable are closed.
  ///
  /// The remaining quarter lets the handshakes in progress finish. A crowd of legitimate clients
  /// therefore logs in group by group, instead of evicting each other.
  var crowdedStrangers: Int { strangers / 4 * 3 }
  /// The size at which an eviction of strangers ends, which makes room for some newcomers.
  var strangersAfterEviction: Int { strangers / 8 * 5 }
  /// The size to which even valuable strangers are closed, once ``strangers`` has been exceeded.
  ///
  /// This is only a little below that limit, so that few of them are lost.
  var valuableStrangersAfterEviction: Int { strangers / 8 * 7 }
  /// The limit for ``AccountID/sockets``, which is larger because a whole crowd of newcomers waits
  /// there with unread input.
  var sockets: Int { 2 * strangers }
  /// The size at which an eviction for ``sockets`` ends, so that it doesn't restart at once.
  var socketsAfterEviction: Int { sockets / 4 * 3 }

  /// The time from its first read for which a stranger with an answered TLS handshake is valuable.
  ///
  /// The more handshakes fit, the longer a client process that has them all takes to finish them.
  var handshakeGracePeriod: Duration { .seconds(1 + strangers / (16 << 20)) }
}
