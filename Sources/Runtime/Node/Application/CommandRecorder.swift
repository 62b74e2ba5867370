import RoostBase
import RoostPlatform
import RoostStore
import Synchronization

/// Keeps a node's ``CommandProgress`` in its data directory.
///
/// If a write fails, the file is removed. The node keeps running, but it can't detect a crash loop.
final class CommandRecorder: Sendable {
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
  /// The entry that this process must halt before, if any.
  let haltIndex: LogIndex?
  private let path: String
  private let log: (@Sendable (RoostLogLevel, String) -> Void)?
  private let state: Mutex<State>

  /// Opens the record in a locked data directory, or starts a new one if the log is new.
  init(in directory: String, isLogNew: Bool, log: (@Sendable (RoostLogLevel, String) -> Void)?) {
    let path = "\(directory)/\(Self.fileName)"
    let stamp = Array((Process.executableStamp ?? "").utf8)
    let executable = CRC32C(of: stamp.span).value
    let previous = try? CommandProgress(decodingAll: File.contents(of: path, limit: 512))
    var progress = (isLogNew ? nil : previous) ?? CommandProgress(executable: executable)
    let halts = progress.resume(executable: executable)
    if previous == nil { WholeFile.remove(path) }
    self.path = path
    self.log = log
    interrupted = previous?.current
    haltIndex = halts ? progress.suspect?.index : nil
    state = Mutex(State(progress: progress))
    state.withLock { state in
      do throws(SystemError) { state.file = try OpenFile(in: directory) } catch {
        removeFile(after: error)
      }
      write(&state)
    }
  }

  /// Records the end of startup recovery.
  func didRecover() { state.withLock { $0.isRecovering = false } }

  func begin(_ position: CommandPosition) {
    state.withLock { state in
      state.progress.current = position
      write(&state)
    }
  }

  /// Records the end of a command, which is written with the next command or by ``flush()``.
  func finish(_ position: CommandPosition) {
    state.withLock { state in
      state.isDirty = true
      state.progress.finish(position)
      if state.isRecovering { write(&state) }
    }
  }

  /// Writes the end of the last command, which must precede any effect of that command.
  func flush() { state.withLock { if $0.isDirty { write(&$0) } } }

  func close() {
    state.withLock { state in
      // A snapshot may still be loading, along with its deferred commands.
      state.progress.current = nil
      write(&state)
      state.file = nil
    }
  }

  private func write(_ state: inout State) {
    state.isDirty = false
    guard let open = state.file else { return }
    state.buffer.removeAll(keepingCapacity: true)
    state.progress.encode(into: &state.buffer)
    do throws(SystemError) {
      try open.file.write(state.buffer, at: 0)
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
