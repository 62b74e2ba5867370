import RoostBase
import RoostClient
import RoostPlatform
import RoostWire
import Synchronization

/// The independent clusters that store a majority lock or register.
struct Acceptors: Sendable {
  typealias Response = Result<TransactionReply, RoostError>

  private static let lastGuess = Mutex<UInt64>(0)

  let name: Key
  let clusters: [ClusterClient]

  /// Throws an error if there are no clusters, which must be ruled out before any other use.
  func validate() throws(RoostError) {
    guard !clusters.isEmpty else { throw RoostError(.invalid, "clusters must not be empty") }
  }

  var clock: ClientClock { clusters[0].clock }

  /// Returns the wall-clock time in microseconds, which usually exceeds every ballot in use.
  static func guessBallot() -> UInt64 {
    let (seconds, milliseconds) = SystemClock.wallClock()
    return lastGuess.withLock { guess in
      // Stay ahead of the few ballots that an operation in the same millisecond has used.
      guess = max(guess + 8, UInt64(clamping: (seconds * 1000 + milliseconds) * 1000))
      return guess
    }
  }

  /// Sends a transaction to every cluster, and calls `handle` with each index and response.
  func broadcast(
    _ transaction: RoostWire.TransactionOperation,
    _ handle: @escaping @Sendable (Int, Response) async -> Void
  ) {
    for (index, cluster) in clusters.enumerated() {
      cluster.supervisor.start {
        let response = await send(transaction, to: cluster)
        // The caller doesn't learn about the errors of a minority.
        if case .failure(let error) = response { cluster.report(error, during: "majority request") }
        await handle(index, response)
      }
    }
  }

  private func send(
    _ transaction: RoostWire.TransactionOperation,
    to cluster: ClusterClient
  ) async -> Response {
    do {
      let reply = try await cluster.transact(transaction)
      if QuorumChange.isReadable(reply) { return .success(reply) }
      return .failure(RoostError(.unreadable, "cannot decode the state stored under '\(name)/'"))
    } catch {
      return .failure(error as? RoostError ?? RoostError(.system, "\(error)"))
    }
  }
}

/// Tracks the errors that retrying can't fix, such as a closed client or a missing permission.
struct PermanentFailures {
  private var errors: [RoostError?]

  init(of acceptors: Acceptors) { errors = acceptors.clusters.map { _ in nil } }

  /// One of the errors, or `nil` if a majority of the clusters is still usable.
  var decisiveError: RoostError? {
    errors.count { $0 == nil } > errors.count / 2 ? nil : errors.lazy.compactMap { $0 }.first
  }

  /// Records a cluster's latest response, and returns its reply if it has one.
  @discardableResult
  mutating func record(_ response: Acceptors.Response, from cluster: Int) -> TransactionReply? {
    switch response {
    case .success(let reply):
      errors[cluster] = nil
      return reply
    case .failure(let error):
      errors[cluster] = error.isTransient ? nil : error
      return nil
    }
  }
}
