/// What a client has done on a connection, which decides how it is scheduled and evicted.
struct ClientActivity: Sendable {
  /// Whether the client has renewed a session or lease.
  var sendsRenewals = false
  /// Whether the client has sent a liveness probe.
  var sendsProbes = false
  /// Whether the client has ever requested a watch.
  var hasWatches = false
  /// Whether a frontend has ever submitted a change, or passed commands to a worker.
  var mayHaveWritten = false
  /// Whether input has arrived since the last sweep of the connections.
  var hasRecentInput = false
  /// Whether the metrics have counted the current pause in reading the client's requests.
  var isReadPaused = false
  /// The work done for the connection in `workTurn`, the last turn that served it.
  private(set) var work = 0
  private(set) var workTurn: UInt64 = 0
  /// A decaying sum of all the work.
  private(set) var recentWork = 0

  mutating func charge(_ amount: Int, in turn: UInt64) {
    work = workTurn == turn ? work + amount : amount
    workTurn = turn
    recentWork &+= amount
  }

  /// Halves ``recentWork`` in about ten sweeps of the connections.
  mutating func decay() { recentWork -= recentWork / 16 }
}
