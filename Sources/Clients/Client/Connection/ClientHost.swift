package import RoostPlatform

/// A simulated machine that runs a client in virtual time, in place of the client's own thread.
package protocol ClientHost: InProcessNodes {
  /// The executor for the client's state, which schedules a turn after each job.
  var executor: any SerialExecutor { get }
  var supervisor: any Supervisor { get }
  /// The token to authenticate with, or an empty array for none.
  var token: [UInt8] { get }

  /// Starts running the turns of `driver`, whose deadlines are on the host's clock.
  func start(driving driver: any LoopDriver)
  /// Schedules a turn.
  func wakeUp()
  func stop()
}
