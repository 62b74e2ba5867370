import RoostBase
import RoostPlatform
import RoostReplica
import RoostStore
import Synchronization

/// Keeps a node's ``CommandProgress`` in its data directory.
///
/// If a write fails, the file is removed. The node keeps running, but it refuses to skip commands.
final class CommandRecorder: CommandHistory {
  static let fileName = "commands"

  private final class OpenFile: Sendable {
    let file: File

    init(in directory: String) throws(SystemError) {
      file = try Directory(at: directory).open(CommandRecorder.fileName, for: .creating)
    }
  }

  private struct State {
    var progress: CommandProgress
    var file: OpenFile?
    /// Whether a command has finished since the last write.
    var isDirty = false
    /// Whether the node is still replaying its log, when nothing calls ``flush()``.
    var isRecovering = true
    var buffer: [UInt8] = []
  }

  /// The command that the previous process was applying when it ended, if any.
  let interrupted: CommandPosition?
  /// The command that this process must halt before, if any.
  let haltPosition: CommandPosition?
  private let path: String
  private let log: (@Sendable (NodeLogLevel, String) -> Void)?
  private let state: Mutex<State>

  /// Opens the record in a locked data directory, or starts a new one if the log is new.
  init(in directory: String, isLogNew: Bool, log: (@Sendable (NodeLogLevel, String) -> Void)?) {
    let path = "\(directory)/\(Self.fileName)"
    let boot = Process.bootID.map { CRC32C(of: $0.span).value } ?? 0
    let stamp = Array((Process.executableStamp ?? "").utf8)
    let executable = CRC32C(of: stamp.span).value
    let previous = try? CommandProgress(decodingAll: File.contents(of: path, limit: 512))
    var progress = CommandProgress(boot: boot, executable: executable)
    var halts = false
    if !isLogNew, let previous {
      progress = previous
      halts = progress.resume(boot: boot, executable: executable)
    } else if !isLogNew {
      progress.isComplete = false
      progress.heldEntries = LogIndex(1)...LogIndex(.max)
    }
    if previous == nil { WholeFile.remove(path) }
    (self.path, self.log) = (path, log)
    interrupted = previous?.current
    haltPosition = halts ? progress.suspect : nil
    state = Mutex(State(progress: progress))
    state.withLock { state in
      do throws(SystemError) { state.file = try OpenFile(in: directory) } catch {
        removeFile(after: error)
      }
      write(&state, syncs: true)
    }
  }

  /// The entries that mustn't be replayed at startup.
  var heldEntries: [ClosedRange<LogIndex>] {
    let held = state.withLock { $0.progress.heldEntries }
    return [held, haltPosition.map { $0.index...$0.index }].compactMap(\.self)
  }

  /// Whether the record may lack commands that an earlier process applied.
  var isIncomplete: Bool { state.withLock { !$0.progress.isComplete } }

  /// Records the end of startup recovery.
  func didRecover(through lastIndex: LogIndex) {
    state.withLock { state in
      state.isRecovering = false
      // If the record was lost, only the entries that exist now can have been voted on.
      if state.progress.heldEntries?.upperBound == LogIndex(.max) {
        state.progress.heldEntries = lastIndex == .zero ? nil : LogIndex(1)...lastIndex
      }
      write(&state)
    }
  }

  func didCatchUp(through index: LogIndex) {
    state.withLock { state in
      state.progress.didCatchUp(through: index)
      write(&state)
    }
  }

  func begin(_ position: CommandPosition) {
    state.withLock { state in
      let syncs = state.progress.begin(position)
      write(&state, syncs: syncs)
    }
  }

  /// Records the end of a command, which is written with the next command or by ``flush()``.
  func finish(_ position: CommandPosition) {
    state.withLock { state in
      state.isDirty = true
      let syncs = state.progress.finish(position)
      if syncs || state.isRecovering { write(&state, syncs: syncs) }
    }
  }

  /// Writes the end of the last command, which must precede any effect of that command.
  func flush() { state.withLock { if $0.isDirty { write(&$0) } } }

  func vote(onSkipping position: CommandPosition) -> SkipVote {
    state.withLock { state in
      let vote = state.progress.vote(onSkipping: position)
      guard vote == .notApplied else { return vote }
      write(&state, syncs: true)
      return state.file == nil ? .unknown : vote
    }
  }

  func close() {
    state.withLock { state in
      // A snapshot may still be loading, along with its deferred commands.
      (state.progress.isClosed, state.progress.current) = (true, nil)
      write(&state, syncs: true)
      state.file = nil
    }
  }

  private func write(_ state: inout State, syncs: Bool = false) {
    state.isDirty = false
    guard let open = state.file else { return }
    state.buffer.removeAll(keepingCapacity: true)
    state.progress.encode(into: &state.buffer)
    do throws(SystemError) {
      try open.file.write(state.buffer, at: 0)
      if syncs { try open.file.sync() }
    } catch {
      state.file = nil
      removeFile(after: error)
    }
  }

  private func removeFile(after error: SystemError) {
    WholeFile.remove(path)
    log?(.warning, "cannot write \(path), so a command that crashes won't be identified: \(error)")
  }
}
