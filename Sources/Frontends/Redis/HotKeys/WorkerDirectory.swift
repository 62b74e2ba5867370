import RoostBase
import RoostCodec
import RoostWire

/// A node's running workers, keyed by credential and hot key.
///
/// Clients with different credentials never share a worker, so a combined transaction has exactly
/// the permissions, quotas, and rate limits of each client in it.
struct WorkerDirectory: Sendable {
  struct Queue: Hashable, Sendable {
    let credential: Credential
    let key: RedisKey
  }

  /// The maximum number of workers, beyond which clients retry conflicts individually.
  private static let maxWorkerCount = 128

  private var names: [Queue: UInt64] = [:]
  private var nextName: UInt64 = 1

  var isEmpty: Bool { names.isEmpty }

  subscript(queue: Queue) -> UInt64? { names[queue] }

  /// Sends a job to the queue's worker, starting one if necessary.
  ///
  /// - Returns: The worker's name, or `nil` if there is none and none can be started.
  static func submit(
    _ job: RedisWorker.Job,
    to queue: Queue,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> UInt64? {
    var directory = context.shared[Self.self] ?? Self()
    let request = RedisWorker.Request.run(job)
    if let name = directory[queue] {
      output.messages.append(CodecMessage(request, to: .worker(name)))
      return name
    }
    guard directory.names.count < maxWorkerCount else { return nil }
    let name = directory.nextName
    directory.nextName += 1
    directory.names[queue] = name
    context.shared[Self.self] = directory
    let worker = RedisWorker(queue, reservation: KeyReservation(context.node.node, worker: name))
    output.messages.append(CodecMessage(request, to: .newWorker(name, worker, queue.credential)))
    return name
  }

  mutating func remove(_ queue: Queue) { names[queue] = nil }
}
