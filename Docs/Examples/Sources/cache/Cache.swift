import RoostRecipes

/// An in-memory price cache that the cluster updates whenever a price changes.
@main struct Cache {
  static func main() async throws {
    try await ClusterClient.with(.fromEnvironment()) { cluster in
      let prices = try await cluster.namespace("prices").mirror(as: Int.self)
      var lastRevision: StoreRevision = 0
      while true {
        // Mirror reads are local, so they are cheap enough to do on every request.
        let total = prices.entries.reduce(0) { $0 + $1.value }
        print("\(prices.count) prices, total \(total); tea costs \(prices["tea"]?.value ?? 0)")
        lastRevision = prices.revision
        try await prices.wait { $0.revision > lastRevision }
      }
    }
  }
}
