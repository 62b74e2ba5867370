import RoostRecipes

/// Answers from memory, with prices that are never older than the network's delay.
@main struct Cache {
  static func main() async throws {
    try await Cluster.with(.fromEnvironment()) { cluster in
      let prices = try await cluster.namespace("prices").mirror(as: Int.self)
      var last: UInt64 = 0
      while true {
        // Reading the mirror costs no round trip, so a service can do it for every request.
        let total = prices.entries.reduce(0) { $0 + $1.value }
        print("\(prices.count) prices, \(total) in all; tea costs \(prices["tea"]?.value ?? 0)")
        last = prices.revision
        try await prices.wait { $0.revision > last }
      }
    }
  }
}
