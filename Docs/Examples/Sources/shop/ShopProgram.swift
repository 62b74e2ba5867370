import Foundation
import RoostNode

/// An embedded service and its client, which `Tests/Lint/examples.sh` takes through a life cycle.
///
///     shop serve 1 v1 bootstrap &
///     shop serve 2 v1 join &  shop add 2
///     shop work &
///     shop order 1;  shop pay 1;  shop audit
///     shop backup shop.backup
@main struct ShopProgram {
  static func main() async {
    let arguments = Array(CommandLine.arguments.dropFirst())
    let word: @Sendable (Int) -> String = { arguments.indices.contains($0) ? arguments[$0] : "" }
    do {
      switch (word(0), MemberID(word(1)), Int(word(1))) {
      case ("serve", let id?, _): try await serve(id, release: word(2), mode: word(3))
      case ("add", let id?, _):
        try await withClient {
          print("added member", try await $0.admin.addMember(at: address(id)))
        }
      case ("order", _, let id?):
        try await withClient { try await OrderService(cluster: $0).order(id, to: "Elm Street") }
      case ("pay", _, let id?): try await withClient { try await OrderService(cluster: $0).pay(id) }
      case ("work", _, _): try await withClient { try await work(for: OrderService(cluster: $0)) }
      case ("audit", _, _):
        try await withClient { if try await !OrderService(cluster: $0).audit() { exit(1) } }
      case ("close", _, _):
        try await withClient { try await Replicated<ShopV2>(on: $0).apply(.close) }
      case ("hold", _, _): try await withClient { try await $0.admin.holdUpgrade() }
      case ("finish", _, _): try await withClient { try await $0.admin.finishUpgrade() }
      case ("backup", _, _): try await withClient { try await backUp($0, to: word(1)) }
      default:
        print(
          """
          usage: shop serve ID v1|v2 bootstrap|join|BACKUP
                 shop order ID | pay ID | work | audit | close
                 shop add ID | hold | finish | backup FILE
          """
        )
        exit(2)
      }
    } catch {
      print("error: \(error)")
      exit(1)
    }
  }

  /// A Unix socket in the working directory.
  ///
  /// Across machines, use addresses like `10.0.0.1:7401`.
  static func address(_ id: MemberID) -> String { "unix:shop\(id).sock" }

  static func serve(_ id: MemberID, release: String, mode: String) async throws {
    var configuration = NodeConfiguration(
      id: id,
      cluster: 1,
      peers: [id: address(id)],
      dataDirectory: "shop\(id)"
    )
    let modes: [String: StartMode] = ["bootstrap": .bootstrap, "join": .join]
    configuration.startMode = modes[mode] ?? .restore(from: mode)
    configuration.stateMachine = release == "v1" ? Shop.self : ShopV2.self
    configuration.log = { FileHandle.standardError.write(Data("\($0): \($1)\n".utf8)) }
    let node = try await ClusterNode(configuration)

    signal(SIGTERM, SIG_IGN)
    let termination = DispatchSource.makeSignalSource(signal: SIGTERM)
    termination.setEventHandler {
      Task {
        // A fresh snapshot makes the next start faster.
        do { try await node.saveSnapshot() } catch { print("no snapshot: \(error)") }
        await node.stop()
      }
    }
    termination.resume()
    defer { termination.cancel() }
    print("member \(id) started")
    for await leadership in node.leadership where leadership.isLeader {
      print("member \(id) leads in term \(leadership.term)")
    }
    try await node.run()
  }

  static func work(for service: OrderService) async throws {
    try await withThrowingDiscardingTaskGroup { group in
      group.addTask { try await service.runTimers() }
      group.addTask {
        try await service.runShipments { _ in try await Task.sleep(for: .milliseconds(300)) }
      }
    }
  }

  static func withClient(_ body: @Sendable (ClusterClient) async throws -> Void) async throws {
    var configuration = ClientConfiguration(endpoints: [1, 2, 3].map(address))
    // The jobs of a crashed worker are redelivered after this time.
    configuration.sessionLifetime = .seconds(3)
    // Allow enough time for restarts and elections.
    configuration.timeout = .seconds(30)
    try await ClusterClient.with(configuration, body)
  }

  static func backUp(_ cluster: ClusterClient, to path: String) async throws {
    var backup = try await cluster.admin.beginBackup()
    var data = Data()
    while let chunk = try await backup.next() { data += chunk }
    try data.write(to: URL(fileURLWithPath: path), options: .atomic)
  }
}
