// A cluster member whose state machine can crash or hang, for the tests in TrappingCommandTests.
//
// usage: trapnode DIRECTORY ID PEERS buggy|fixed|hanging|rejecting-ENTRY

import RoostLibc
import RoostNode
import RoostPlatform

struct BuggyNotes: StateMachine, Codable, Storable {
  static let behavior = CommandLine.arguments[4]
  var lines: [String] = []

  mutating func apply(_ command: String, at context: ApplyContext) -> Int {
    if Self.behavior == "rejecting-\(context.index)", command == "poison" { return 0 }
    lines.append(command)
    guard command == "poison", Self.behavior != "fixed" else { return lines.count }
    while Self.behavior == "hanging" {
      Process.printError("hanging")
      sleep(1)
    }
    return lines.count + .max
  }

  func answer(_ query: Bool, at context: QueryContext) -> [String] { lines }
}

let arguments = CommandLine.arguments
var configuration = NodeConfiguration(
  id: MemberID(arguments[2]) ?? 0,
  cluster: 1,
  peers: try NodeConfiguration.parsePeers(arguments[3]),
  dataDirectory: arguments[1]
)
configuration.startMode = .bootstrap
configuration.stateMachine = BuggyNotes.self
configuration.limits.segmentBytes = 16 << 20
configuration.limits.busyPollDuration = .zero
try await ClusterNode(configuration).run()
