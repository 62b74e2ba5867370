import Foundation
import RoostNode

/// A service whose three instances form a cluster, and its command-line client.
///
/// `Docs/Examples/run-shop.sh` runs it locally, and `Docs/operations/EMBEDDED.md` deploys it.
@main struct ShopProgram {
  /// A real service would have a build for each release.
  static let releases: [String: any StateMachine.Type] = ["v1": Shop.self, "v2": ShopV2.self]
  static let usage = """
    usage: shop serve v1|v2 CONFIG-FILE DATA-DIRECTORY
           shop recover v1|v2 DATA-DIRECTORY
           shop order ID | pay ID | close | audit
    """

  static func main() async {
    do { try await run(Array(CommandLine.arguments.dropFirst())) } catch {
      log("error: \(error)")
      exit(1)
    }
  }

  static func run(_ words: [String]) async throws {
    let operand = words.dropFirst().first ?? ""
    switch (words.first, releases[operand], Int(operand)) {
    case ("serve", let machine?, _) where words.count == 4:
      var configuration = try NodeConfiguration(contentsOfFile: words[2], dataDirectory: words[3])
      configuration.stateMachine = machine
      try await runInstance(configuration)
    case ("recover", let machine?, _) where words.count == 3:
      guard try !QuorumRecovery.resume(at: words[2]) else { return }
      print("The old files are in", try QuorumRecovery(of: words[2], running: machine).perform())
    case ("order", _, let id?): try await call { try await $0.order(id, to: "Elm Street") }
    case ("pay", _, let id?): try await call { try await $0.pay(id) }
    case ("close", _, _):
      try await call { try await Replicated<ShopV2>(on: $0.cluster).apply(.close) }
    case ("audit", _, _): try await call { if try await !$0.audit() { exit(1) } }
    default:
      log(usage)
      exit(2)
    }
  }

  /// Connects to `ROOST_ENDPOINTS` over the network, so it can run on any host.
  static func call(_ body: @Sendable (OrderService) async throws -> Void) async throws {
    var configuration = ClientConfiguration.fromEnvironment()
    // Allow enough time for restarts and elections.
    configuration.timeout = .seconds(30)
    try await ClusterClient.with(configuration) { try await body(OrderService(cluster: $0)) }
  }
}
