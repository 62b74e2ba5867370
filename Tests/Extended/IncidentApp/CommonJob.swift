import RoostRecipes

/// The programs that Tests/System/clients/test_scenarios.py compares with those in other languages.
enum CommonJob: String {
  case put, hold, register, follow

  func run(on name: Key, _ cluster: ClusterClient) async throws {
    switch self {
    case .put: try await cluster.put(name, "value")
    case .hold:
      try await cluster.withLock(name) { grant in
        print(grant.token)
        await Self.waitForEndOfInput()
      }
    case .register:
      let group = MembershipGroup<String>("instances", in: cluster.namespace(name))
      try await group.join("instance", as: "up") {
        print("ready")
        await Self.waitForEndOfInput()
      }
    case .follow:
      let keys = try await cluster.namespace(name).mirror(as: String.self)
      for await _ in keys.updates { print(keys["key"]?.value ?? "") }
    }
  }

  /// Blocks the main thread, which the client doesn't use.
  @MainActor private static func waitForEndOfInput() { while readLine() != nil {} }
}
