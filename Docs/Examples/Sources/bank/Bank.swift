import Foundation
import RoostNode

/// An embedded service and its client, which `Tests/Lint/examples.sh` takes through a life cycle.
///
///     bank serve 1 v1 bootstrap &
///     bank serve 2 v1 join &  bank add 2
///     bank deposit ann 100
///     bank backup bank.backup
@main struct Bank {
  static func main() async {
    let arguments = Array(CommandLine.arguments.dropFirst())
    let word: @Sendable (Int) -> String = { arguments.indices.contains($0) ? arguments[$0] : "" }
    do {
      switch (word(0), MemberID(word(1)), Int(word(2))) {
      case ("serve", let id?, _): try await serve(id, release: word(2), mode: word(3))
      case ("add", let id?, _):
        try await withClient {
          print("added member", try await $0.admin.addMember(at: address(id)))
        }
      case ("deposit", _, let amount?):
        try await withClient {
          try await Replicated<BankV1>(on: $0).apply(.deposit(amount, to: word(1)))
        }
      case ("freeze", _, _):
        try await withClient {
          try await Replicated<BankV2>(on: $0).apply(.freeze(word(1), ticket: UUID()))
        }
      case ("balance", let id?, _):
        try await withClient(of: [id]) {
          print(try await Replicated<BankV1>(on: $0).query(word(2)))
        }
      case ("backup", _, _): try await withClient { try await backUp($0, to: word(1)) }
      default:
        print(
          """
          usage: bank serve ID v1|v2 bootstrap|join|BACKUP
                 bank add ID | deposit NAME AMOUNT | freeze NAME | balance ID NAME | backup FILE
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
  static func address(_ id: MemberID) -> String { "unix:bank\(id).sock" }

  static func serve(_ id: MemberID, release: String, mode: String) async throws {
    var configuration = NodeConfiguration(
      id: id,
      cluster: 1,
      peers: [id: address(id)],
      dataDirectory: "bank\(id)"
    )
    let modes: [String: StartMode] = ["bootstrap": .bootstrap, "join": .join]
    configuration.startMode = modes[mode] ?? .restore(from: mode)
    configuration.stateMachine = release == "v1" ? BankV1.self : BankV2.self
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

  static func withClient(
    of members: [MemberID] = [1, 2, 3],
    _ body: @Sendable (ClusterClient) async throws -> Void
  ) async throws {
    var configuration = ClientConfiguration(endpoints: members.map(address))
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
