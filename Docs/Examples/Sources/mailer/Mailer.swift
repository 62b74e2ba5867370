import RoostRecipes

struct Mail: Codable, Storable {
  var to: String
}

@main struct Mailer {
  static func main() async throws {
    let arguments = CommandLine.arguments.dropFirst()
    try await ClusterClient.with(.fromEnvironment()) { cluster in
      let queue = WorkQueue<Mail>("mails", in: cluster)
      switch arguments.first {
      case "add":
        for address in arguments.dropFirst() { try await queue.add(Mail(to: address)) }
      case "work":
        try await queue.run(workers: 2) { delivery in
          print("sending to \(delivery.job.to), attempt \(delivery.attempt)")
          try await Task.sleep(for: .seconds(1))
          try await delivery.complete { $0.add(1, to: "sent") }
        }
      default: print("usage: mailer add ADDRESS ... | mailer work")
      }
    }
  }
}
