/// What a client tells its application about itself: for logs, metrics and traces.
///
/// The client depends on no package for these; an application passes on what it wants in a few lines:
///
///     configuration.hooks.event = { logger.info("\($0)") }
///     configuration.hooks.call = { operation in
///       let start = ContinuousClock.now
///       return { end in
///         Timer(label: "roost_\(operation)").record(duration: ContinuousClock.now - start)
///         if end.error != nil { Counter(label: "roost_errors").increment() }
///       }
///     }
public struct ClientHooks: Sendable {
  /// What happened to the client's connections, session and locks.
  @nonexhaustive
  public enum Event: Sendable, Hashable, CustomStringConvertible {
    /// A connection to that endpoint was made.
    case connected(String)
    /// A connection was given up, or could not be made.
    case disconnected(String, reason: String)
    /// The cluster opened a session for this client.
    case sessionOpened(UInt64)
    /// The session has ended, and with it the client's locks.
    case sessionEnded(UInt64)
    /// A lock is held no longer, or can't be relied on any more.
    case lockLost(token: UInt64, LockLoss)

    /// The event in a few words.
    public var description: String {
      switch self {
      case .connected(let endpoint): "connected to \(endpoint)"
      case .disconnected(let endpoint, let reason): "no connection to \(endpoint): \(reason)"
      case .sessionOpened(let session): "opened session \(session)"
      case .sessionEnded(let session): "session \(session) has ended"
      case .lockLost(let token, let loss): "lost the lock with token \(token): \(loss)"
      }
    }
  }

  /// How a call ended.
  public struct CallEnd: Sendable {
    /// How often it was sent: more than once if connections broke or leaders changed; 0 if it never was.
    public let sendCount: Int
    /// What was thrown; nil if the call succeeded.
    public let error: (any Error)?
  }

  /// Called for every event, on the client's own thread: it must not wait for anything.
  public var event: (@Sendable (Event) -> Void)?

  /// Called when a call begins, in the task that makes it; the closure that it answers is called when the call ends.
  ///
  /// The name is that of what is asked for, such as `put` or `acquire`, and one of a small number.
  public var call: (@Sendable (_ operation: String) -> @Sendable (CallEnd) -> Void)?

  /// No hooks.
  public init() {}
}
