import Testing

@testable import kvctl

@Suite struct RemovedCommandTests {
  /// Copying keys from etcd reset their revisions, which granted one lock to two clients.
  @Test func migrateCommandIsUnavailable() {
    #expect(!CLICommand.all.contains { ([$0.name] + $0.aliases).contains("migrate") })
  }
}
