/// Checks that a node's memory usage stays within its limits.
struct MemoryChecker {
  /// The resources that a node holds for clients and peers.
  struct Usage {
    /// The size of the entries after the commit index, counted only on an established leader.
    var uncommittedBytes = 0
    var watches = 0
    /// The size of the unsent replies and events on a single connection.
    var unsentBytes = 0
    /// The number of requests awaiting a response on a single connection.
    var pendingResponses = 0
  }

  /// The upper limit for each resource.
  struct Bounds {
    var uncommittedBytes: Int
    /// The maximum number of watches across all clients, including recently canceled ones.
    var watches: Int
    var unsentBytes = 16 << 20
    /// The limit on pending responses, which leaves room for a session's full request window plus
    /// pending reads.
    var pendingResponses = 1024
  }

  /// Returns a description of the first exceeded limit, or `nil` if there is none.
  static func check(_ usage: Usage, _ bounds: Bounds) -> String? {
    func excess(_ name: String, _ count: Int, _ bound: Int) -> String? {
      count > bound ? "holds \(count) \(name), exceeding the limit of \(bound)" : nil
    }
    return excess("bytes of uncommitted entries", usage.uncommittedBytes, bounds.uncommittedBytes)
      ?? excess("watches", usage.watches, bounds.watches)
      ?? excess("unsent bytes", usage.unsentBytes, bounds.unsentBytes)
      ?? excess(
        "pending requests on one connection",
        usage.pendingResponses,
        bounds.pendingResponses
      )
  }
}
