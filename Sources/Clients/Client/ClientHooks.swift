public import RoostValues

/// Callbacks for integrating a client with logging, metrics, and tracing.
///
/// The client has no observability dependencies. Use these hooks to forward events to the libraries
/// of your choice:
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
  /// A change in the state of the client's connections, session, or locks.
  @nonexhaustive
  public enum Event: Sendable, Hashable, CustomStringConvertible {
    /// The client connected to the given endpoint.
    case connected(String)
    /// A connection was closed or couldn't be established.
    case disconnected(String, reason: String)
    /// The cluster opened a session for this client.
    case sessionOpened(UInt64)
    /// The session ended, releasing all of the client's locks.
    case sessionEnded(UInt64)
    /// A lock was lost or can no longer be assumed to be held.
    case lockLost(token: FencingToken, LockLoss)

    /// A short description of the event, suitable for logging.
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

  /// Information about a completed call.
  public struct CallEnd: Sendable {
    /// The number of times the request was sent, including retries, or 0 if it was never sent.
    public let sendCount: Int
    /// The error that the call threw, or `nil` if it succeeded.
    public let error: (any Error)?
  }

  /// A callback that receives every event.
  ///
  /// It runs on the client's event loop thread and must not block.
  public var event: (@Sendable (Event) -> Void)?

  /// A callback that runs in the calling task at the start of each call.
  ///
  /// The callback returns a completion handler, which the client invokes when the call ends.
  ///
  /// The operation name, such as `put` or `acquire`, comes from a small fixed set, so it is safe to
  /// use as a metric label.
  public var call: (@Sendable (_ operation: String) -> @Sendable (CallEnd) -> Void)?

  /// Creates an empty set of hooks.
  public init() {}
}
