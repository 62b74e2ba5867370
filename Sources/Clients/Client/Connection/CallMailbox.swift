import RoostClientCore
import Synchronization

/// A call that a task has passed to a ``ClientEngine``.
final class SubmittedCall: Sendable {
  let kind: CallKind
  let timeout: Duration?
  /// Whether the task has been canceled, which keeps the engine from starting another attempt.
  let isCancelled = Atomic(false)
  private let latestID = Mutex<CallID?>(nil)

  init(_ kind: CallKind, timeout: Duration?) {
    self.kind = kind
    self.timeout = timeout
  }

  /// The state machine's ID for the latest attempt, or `nil` if none has started.
  var id: CallID? {
    get { latestID.withLock { $0 } }
    set { latestID.withLock { $0 = newValue } }
  }
}

/// The calls that tasks have submitted since the engine's last turn.
struct CallMailbox: ~Copyable, Sendable {
  typealias Continuation = CheckedContinuation<ClientEngine.CallCompletion, Never>
  typealias Submission = (call: SubmittedCall, continuation: Continuation)

  private let state = Mutex((submissions: [Submission](), isClosed: false))

  /// Adds a call, or returns `false` if the mailbox is closed.
  func submit(_ call: SubmittedCall, resuming continuation: Continuation) -> Bool {
    state.withLock { state in
      if !state.isClosed { state.submissions.append((call, continuation)) }
      return !state.isClosed
    }
  }

  func takeAll() -> [Submission] { state.withLock { exchange(&$0.submissions, with: []) } }

  /// Fails the waiting calls, and refuses later ones.
  func close() {
    state.withLock { $0.isClosed = true }
    for submission in takeAll() { submission.continuation.resume(returning: .closed) }
  }
}
