import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the commands that `kvctl put` and `kvctl watch` run.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct SupervisedCommandTests {
  /// A script that runs until its workspace is deleted.
  private static let idle = "while [ -d home ]; do sleep 0.1; done"

  private let workspace: Workspace

  init() throws {
    workspace = try Workspace()
    try workspace.createCluster(of: 1)
  }

  /// Starts kvctl in the background, and saves its process ID in `pid` and its exit code in `code`.
  private func start(_ arguments: String) async throws {
    try workspace.expect(
      "(set -m; kvctl \(arguments) & echo $! > pid; set +m; wait $!; echo $? > code) &> log0 &"
    )
    try await workspace.waitFor("test -s pid")
  }

  private func stop() { _ = try? workspace.run("test -e code || kill -KILL $(<pid)") }

  private func restore() throws {
    try workspace.wipe([1])
    try workspace.start([1])
    try workspace.expect("kvctl init --restore backup")
  }

  @Test(.slow) func watchBatchesChangesAndSurvivesRestore() async throws {
    try workspace.expect("kvctl put c/a old && kvctl backup create backup && touch hold")
    let script = "echo $(kvctl get c/a) >> runs; while [ -e hold ]; do sleep 0.1; done"
    try await start("watch -r c/ -- sh -c '\(script)'")
    defer { stop() }
    try await workspace.waitFor("cat runs", "old\n")
    try workspace.expect("for n in 1 2 3; do kvctl put c/a $n; done; rm hold")
    try await workspace.waitFor("cat runs", "old\n3\n")
    try restore()
    try await workspace.waitFor("cat runs", "old\n3\nold\n")
  }

  @Test(.slow) func watchRetriesFailedCommandWithLargeValue() throws {
    try workspace.expect("head -c 900000 /dev/urandom > value && kvctl put k @value")
    try workspace.expect("kvctl watch k -n 2 -- sh -c '! mkdir once && cmp - value'")
  }

  @Test(.slow) func watchExitsOnceItsOutputIsClosed() throws {
    try workspace.expect("set -o pipefail; kvctl watch k -n 2 -- yes | true")
  }

  @Test(.slow, arguments: ["kill -KILL $(<pid)", "kvctl holder release a --yes"])
  func lockedCommandStopsWhileStandardErrorIsFull(fault: String) async throws {
    try workspace.expect("mkfifo full")
    let script = "head -c 65536 /dev/zero >&2; echo $$ > job; \(Self.idle)"
    try await start("lock a --ttl 1h -- sh -c '\(script)' 2<> full")
    defer { stop() }
    try await workspace.waitFor("test -s job")
    try workspace.expect(fault)
    try await workspace.waitFor("! kill -0 $(<job)")
    // Let the blocked processes print their errors and exit.
    try workspace.expect("head -c 8192 <> full > /dev/null")
  }

  @Test(.slow) func lockReturnsExitCodeIfParentIgnoresSIGCHLD() throws {
    try workspace.expect("(trap '' CHLD; exec kvctl lock a -- sh -c 'exit 7'); test $? = 7")
  }

  @Test(.slow) func commandReadsWholeValueWhileWatchIsStopped() async throws {
    try workspace.expect("head -c 900000 /dev/urandom > value && kvctl put k @value")
    let script = "until [ -s pid ]; do sleep 0.1; done; kill -STOP $(cat pid); cat > copy"
    try await start("watch k -- sh -c '\(script)'")
    defer { stop() }
    try await workspace.waitFor("cmp value copy")
  }

  @Test(.slow) func putRestoresMissingKeyButYieldsToSuccessor() async throws {
    try workspace.expect("kvctl user set app 'write web/' && kvctl token create app > token")
    try workspace.expect("kvctl backup create backup")
    try await start("put web/1 mine --token-file token -- sh -c '\(Self.idle)'")
    defer { stop() }
    try await workspace.waitFor("kvctl get web/1", "mine")
    try restore()
    try await workspace.waitFor("kvctl get web/1", "mine")
    try workspace.expect("kill -STOP $(<pid)")
    try await workspace.waitFor("kvctl get web/1", code: 3)
    try workspace.expect("kvctl put web/1 theirs && kill -CONT $(<pid)")
    try await workspace.waitFor("kvctl lease list | grep .")
    try workspace.expect("kvctl rm web/1 --if-value theirs")
    try await workspace.waitFor("kvctl get web/1", "mine")
    try workspace.expect("kill $(<pid)")
    try await workspace.waitFor("cat code", "143")
    try workspace.expect("kvctl get web/1", code: 3)
  }

  @Test(
    .slow,
    arguments: [
      ("put k v", "TERM"), ("watch k", "TERM"), ("put k v", "KILL"), ("watch k", "KILL"),
      ("lock k", "KILL"),
    ]
  )
  func signalToProcessGroupLeavesNoOrphans(command: String, signal: String) async throws {
    let script = "(trap \"\" TERM; echo $BASHPID > orphan; \(Self.idle)) & wait"
    try await start("\(command) -- bash -c '\(script)'")
    defer { stop() }
    try await workspace.waitFor("test -s orphan && kill -\(signal) -$(<pid)")
    try await workspace.waitFor("test -s code && ! grep -s '^State:.[^Z]' /proc/$(<orphan)/status")
    try await workspace.waitFor("kvctl get k", code: 3)
  }
}
