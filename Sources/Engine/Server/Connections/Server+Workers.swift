import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// Support for codecs that coordinate with each other.
///
/// A worker occupies a slot in the connection table but has no socket, so its steps never reach
/// the driver.
extension Server {
  private static let maxMirroredKeys: UInt32 = 64

  func isWorker(_ id: ConnectionID) -> Bool {
    !connections.workers.isEmpty && hasConnection(id) && connections[id].workerName != nil
  }

  mutating func route(_ message: CodecMessage, from sender: ConnectionID) {
    let id: ConnectionID? =
      switch message.recipient {
      case .connection(let address): ConnectionID(token: address)
      case .worker(let name): connections.workers[name]
      case .newWorker(let name, let codec, let credential):
        startWorker(name, codec, credential, of: connections[sender].admission.account)
      }
    guard let id, hasConnection(id) else { return }
    connections[id].handleMessage(message.payload)
    connections[id].flow.didWakeCodec()
    reschedule(id)
  }

  private mutating func startWorker(
    _ name: UInt64,
    _ codec: any ConnectionCodec,
    _ credential: Credential,
    of account: AccountID
  ) -> ConnectionID {
    var connection = Connection(
      admission: .worker(of: account),
      codec: .translated(codec),
      source: .thisProcess
    )
    connection.gate.credential = credential
    connection.workerName = name
    return add(connection)
  }

  /// Updates ``CodecContext/mirroredKeys`` if the store has changed.
  mutating func refreshMirroredKeys() {
    guard mirroredRevision != replica.state.revision, !replica.isLoadingState else { return }
    mirroredRevision = replica.state.revision
    guard let prefix = settings.frontends.lazy.compactMap(\.mirroredPrefix).first else { return }
    var query = RangeQuery(KeyRange(prefix: prefix))
    guard !context.mirroredKeys.isEmpty || replica.state.hasKey(in: query.range) else { return }
    query.keysOnly = true
    query.limit = Self.maxMirroredKeys
    query.byteLimit = Self.maxMirroredKeys << 10
    let bytes = Query.range(query).encoded()
    var reply: [UInt8] = []
    let keyCount = replica.state.read(bytes.span, by: .owner, into: &reply)
    scheduler.charge(keyCount * WorkBudget.keyCost + reply.count)
    guard case .page(let page)? = try? Reply(decodingAll: reply) else {
      context.mirroredKeys = []
      return
    }
    context.mirroredKeys = page.entries
  }
}
