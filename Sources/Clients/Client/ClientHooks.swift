public import RoostValues

/// The severity of a log message.
@nonexhaustive
public enum RoostLogLevel: String, Sendable {
  /// A routine event.
  case info
  /// A failure that Roost works around or retries.
  case warning
  /// A failure that needs attention.
  case error
}

/// Callbacks for integrating a client with logging, metrics, and tracing.
///
/// The client has no observability dependencies. Use these hooks to forward events to the libraries
/// of your choice, as shown in <doc:RunningInAService>.
public struct ClientHooks: Sendable {
  /// A change in the state of the client's connections, session, locks, or background work.
  @nonexhaustive
  public enum Event: Sendable, Hashable, CustomStringConvertible {
    /// The client connected to the given endpoint.
    case connected(String)
    /// A connection was closed or couldn't be established.
    case disconnected(String, reason: String)
    /// The cluster opened a session for this client.
    case sessionOpened(ClientSessionID)
    /// The session ended, releasing all of the client's locks.
    case sessionEnded(ClientSessionID)
    /// A lock was lost or can no longer be assumed to be held.
    case lockLost(token: FencingToken, LockLoss)
    /// Work that has no caller to throw to has failed, such as the update of a mirror.
    case backgroundFailure(activity: String, RoostError)

    /// The level at which to log the event.
    public var level: RoostLogLevel {
      switch self {
      case .connected, .disconnected, .sessionOpened, .sessionEnded: .info
      case .lockLost, .backgroundFailure: .warning
      }
    }

    /// A short description of the event, suitable for logging.
    public var description: String {
      switch self {
      case .connected(let endpoint): "connected to \(endpoint)"
      case .disconnected(let endpoint, let reason): "no connection to \(endpoint): \(reason)"
      case .sessionOpened(let session): "opened session \(session)"
      case .sessionEnded(let session): "session \(session) has ended"
      case .lockLost(let token, let loss): "lost the lock with token \(token): \(loss)"
      case .backgroundFailure(let activity, let error): "\(activity) failed: \(error)"
      }
    }

    /// The event's values, for structured logging.
    public var metadata: [String: String] {
      switch self {
      case .connected(let endpoint): ["endpoint": endpoint]
      case .disconnected(let endpoint, let reason): ["endpoint": endpoint, "reason": reason]
      case .sessionOpened(let session), .sessionEnded(let session): ["session": "\(session)"]
      case .lockLost(let token, let loss): ["fencingToken": "\(token)", "reason": "\(loss)"]
      case .backgroundFailure(let activity, let error):
        ["activity": activity, "code": error.code.rawValue]
      }
    }
  }

  /// Information about a call that is starting.
  public struct CallStart: Sendable {
    /// A name from a small fixed set, such as `put` or `acquire`, which suits a metric label.
    public let operation: String
    /// The full key, the start of the range, or the name of the first lock, if there is one.
    public let key: Key?
  }

  /// Information about a completed call.
  public struct CallEnd: Sendable {
    /// The time that the call took.
    public let duration: Duration
    /// The endpoint that received the last attempt, or `nil` if the request was never sent.
    public let endpoint: String?
    /// The number of times the request was sent, including retries.
    public let sendCount: Int
    /// The error that the call threw, or `nil` if it succeeded.
    public let error: (any Error)?
  }

  /// A callback that receives every event.
  ///
  /// It may run on the client's event loop thread, so it must not block.
  public var event: (@Sendable (Event) -> Void)?

  /// A callback that runs in the calling task at the start of each call.
  ///
  /// The callback returns a completion handler, which the client invokes when the call ends.
  /// Neither may block, because the calls that renew a majority lock run on a shared thread.
  public var call: (@Sendable (CallStart) -> @Sendable (CallEnd) -> Void)?

  /// Creates an empty set of hooks.
  public init() {}
}

extension ClusterClient {
  /// Passes an error that has no caller to the event hook.
  package func report(_ error: RoostError, during activity: String) {
    configuration.hooks.event?(.backgroundFailure(activity: activity, error))
  }
}
