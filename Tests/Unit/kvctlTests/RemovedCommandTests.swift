import Testing

@testable import kvctl

@Suite struct RemovedCommandTests {
  /// The `migrate` command was removed because it reset the revisions of keys copied from etcd.
  ///
  /// As a result, two clients could hold the same lock.
  @Test func migrateCommandIsUnavailable() {
    #expect(!CLICommand.all.contains { ([$0.name] + $0.aliases).contains("migrate") })
  }
}
