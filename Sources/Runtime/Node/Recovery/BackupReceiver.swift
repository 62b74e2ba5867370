import RoostBase
import RoostDisk
import RoostPlatform
import RoostServer
import Synchronization

/// Stores the backup that a client sends to the founder, and loads it on a background thread.
final class BackupReceiver {
  private final class Mailbox: Sendable {
    let events = Mutex<[(RestoreEvent, ClusterIdentity)]>([])

    func post(_ event: RestoreEvent, for identity: ClusterIdentity) {
      events.withLock { $0.append((event, identity)) }
    }
  }

  private let configuration: NodeConfiguration
  private let mailbox = Mailbox()
  private var worker: Worker?
  /// The last attempt whose file couldn't be written, so it must not be loaded.
  private var failedAttempt: ClusterIdentity?

  init(_ configuration: NodeConfiguration) { self.configuration = configuration }

  /// Removes and returns the progress and results for the server.
  func takeEvents() -> [(RestoreEvent, ClusterIdentity)] {
    mailbox.events.withLock { exchange(&$0, with: []) }
  }

  func perform(_ step: RestoreStep, for identity: ClusterIdentity) {
    // The journal removes files with this suffix at startup.
    let name = "restore-\(identity).new"
    do throws(SystemError) {
      let directory = try Directory(at: configuration.dataDirectory)
      switch step {
      case .discard: try directory.remove(name)
      case _ where identity == failedAttempt: break
      case .write(let bytes, let offset):
        // The node has no other work yet, so blocking is harmless and slows down the client.
        try directory.open(name, for: .creating).write(bytes, at: Int(offset))
      case .load(let revisionBump, let salvages):
        if worker == nil { worker = try Worker(named: "restore", drainsOnShutdown: false) }
        load("\(directory.path)/\(name)", revisionBump, salvages: salvages, for: identity)
      }
    } catch {
      failedAttempt = identity
      let reason = "node \(configuration.id) cannot store the backup: \(error.reason)"
      mailbox.post(.failed(reason), for: identity)
    }
  }

  private func load(
    _ path: String,
    _ revisionBump: UInt64,
    salvages: Bool,
    for identity: ClusterIdentity
  ) {
    worker?.queue.perform { [configuration, mailbox] in
      var loader = BackupLoader(configuration, revisionBump: revisionBump, salvages: salvages) {
        mailbox.post(.progress($0), for: identity)
      }
      let event: RestoreEvent
      do throws(NodeError) {
        event = .loaded(try loader.load(BackupFile(at: path, named: "the backup")))
      } catch {
        event = .failed("node \(configuration.id): \(error)")
      }
      WholeFile.remove(path)
      mailbox.post(event, for: identity)
    }
  }
}
