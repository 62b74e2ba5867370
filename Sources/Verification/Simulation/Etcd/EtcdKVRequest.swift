import RoostBase
import RoostWire

/// A request to etcd's KV service.
indirect enum EtcdKVRequest {
  /// A single key, or the keys in `key..<end` if `end` isn't empty.
  struct Keys {
    var key: [UInt8]
    var end: [UInt8] = []

    var range: KeyRange { KeyRange(from: key, to: end.isEmpty ? key + [0] : end) }
  }

  struct Read {
    enum Order { case keyAscending, keyDescending, oldestFirst }

    var keys: Keys
    /// The revision to read, or zero for the latest.
    var revision = Revision.zero
    var limit: UInt64 = 0
    var order = Order.keyAscending
    var isSerializable = false
    var keysOnly = false
    var countOnly = false
  }

  /// A comparison that holds if every key has a version below `bound`.
  struct VersionCheck {
    var keys: Keys
    var bound: UInt64
  }

  case range(Read)
  /// A put that returns the previous entry.
  case put(key: [UInt8], value: [UInt8], lease: UInt64)
  /// A deletion that returns the previous entries.
  case delete(Keys)
  case transaction(VersionCheck, then: [EtcdKVRequest], otherwise: [EtcdKVRequest])

  /// The method's name, and the request's field number in `RequestOp` and `ResponseOp`.
  var method: (name: String, field: Int) {
    switch self {
    case .range: ("KV/Range", 1)
    case .put: ("KV/Put", 2)
    case .delete: ("KV/DeleteRange", 3)
    case .transaction: ("KV/Txn", 4)
    }
  }

  /// Whether the request is a range, or a transaction that has one in any branch.
  var containsRange: Bool {
    switch self {
    case .range: true
    case .put, .delete: false
    case .transaction(_, let then, let otherwise):
      (then + otherwise).contains(where: \.containsRange)
    }
  }

  var message: ProtobufMessage {
    var message = ProtobufMessage()
    switch self {
    case .range(let read):
      message.add(1, bytes: read.keys.key)
      message.add(2, bytes: read.keys.end)
      message.add(3, integer: read.limit)
      message.add(4, revision: read.revision)
      message.add(5, integer: read.order == .keyDescending ? 2 : 1)
      message.add(6, integer: read.order == .oldestFirst ? 3 : 0)
      message.add(7, flag: read.isSerializable)
      message.add(8, flag: read.keysOnly)
      message.add(9, flag: read.countOnly)
    case .put(let key, let value, let lease):
      message.add(1, bytes: key)
      message.add(2, bytes: value)
      message.add(3, integer: lease)
      message.add(4, flag: true)
    case .delete(let keys):
      message.add(1, bytes: keys.key)
      message.add(2, bytes: keys.end)
      message.add(3, flag: true)
    case .transaction(let check, let then, let otherwise):
      var compare = ProtobufMessage()
      // Result 2 is LESS, and the default target is VERSION.
      compare.add(1, integer: 2)
      compare.add(3, bytes: check.keys.key)
      compare.add(4, integer: check.bound)
      compare.add(64, bytes: check.keys.end)
      message.add(1, message: compare)
      for (field, branch) in [(2, then), (3, otherwise)] {
        for step in branch {
          message.add(field, message: step.message.wrapped(inField: step.method.field))
        }
      }
    }
    return message
  }
}

/// The fields of a KV response other than its header.
indirect enum EtcdKVResult: Equatable {
  case range([KeyValue], hasMore: Bool, count: UInt64)
  case put(previous: KeyValue?)
  case delete(previous: [KeyValue], count: UInt64)
  case transaction(succeeded: Bool, [EtcdKVResult])

  /// Decodes the response to the method that has number `field` in `ResponseOp`.
  init(_ message: ProtobufMessage, field: Int) throws(WireError) {
    switch field {
    case 1:
      self = .range(try message.entries(2), hasMore: message.flag(3), count: message.integer(4))
    case 2: self = .put(previous: try message.entries(2).first)
    case 3: self = .delete(previous: try message.entries(3), count: message.integer(2))
    default:
      var results: [EtcdKVResult] = []
      for step in try message.messages(3) {
        for field in 1...4 {
          for nested in try step.messages(field) { results.append(try Self(nested, field: field)) }
        }
      }
      self = .transaction(succeeded: message.flag(2), results)
    }
  }
}

/// Random requests.
extension EtcdKVRequest {
  /// The keys that these requests use, and that nothing else writes or deletes.
  static let randomKeyRange = KeyRange(prefix: Array("x".utf8))
  /// The maximum number of operations in a transaction's branch, which ``QuotaModel`` relies on.
  private static let maxBranchLength: UInt64 = 3
  private static let keyCount: UInt64 = 8

  /// Returns a put, deletion, or transaction whose puts all write `value`.
  static func randomWrite(_ value: [UInt8], _ random: inout SplitMix64) -> Self {
    switch random.below(6) {
    case 0: return .delete(randomKeys(&random))
    case 1, 2: return .put(key: key(random.below(keyCount)), value: value, lease: 0)
    default:
      let start = random.below(keyCount)
      return randomTransaction(value, slots: start..<start + maxBranchLength, &random)
    }
  }

  static func randomRead(_ random: inout SplitMix64) -> Read {
    var read = Read(keys: randomKeys(&random))
    if random.chance(1, in: 3) { read.limit = random.draw(from: 1...keyCount) }
    if random.chance(1, in: 3) {
      read.order = random.chance(1, in: 2) ? .keyDescending : .oldestFirst
    }
    read.keysOnly = random.chance(1, in: 6)
    read.countOnly = random.chance(1, in: 8)
    return read
  }

  /// Returns a transaction that writes each key in `slots` at most once, as etcd requires.
  private static func randomTransaction(
    _ value: [UInt8],
    slots: Range<UInt64>,
    _ random: inout SplitMix64
  ) -> Self {
    let check = VersionCheck(keys: randomKeys(&random), bound: random.draw(from: 1...6))
    let then = randomBranch(value, slots: slots, &random)
    return .transaction(check, then: then, otherwise: randomBranch(value, slots: slots, &random))
  }

  private static func randomBranch(
    _ value: [UInt8],
    slots: Range<UInt64>,
    _ random: inout SplitMix64
  ) -> [Self] {
    var steps: [Self] = []
    for slot in slots {
      switch random.below(8) {
      case 0..<3: steps.append(.put(key: key(slot), value: value, lease: 0))
      case 3: steps.append(.delete(Keys(key: key(slot))))
      case 4..<7: steps.append(.range(randomRead(&random)))
      default:
        guard slots.count > 1 else { continue }
        steps.append(randomTransaction(value, slots: slot..<slot + 1, &random))
      }
    }
    return steps
  }

  private static func randomKeys(_ random: inout SplitMix64) -> Keys {
    switch random.below(3) {
    case 0: Keys(key: key(random.below(keyCount)))
    case 1: Keys(key: key(random.below(keyCount)), end: Array("y".utf8))
    default: Keys(key: Array("x".utf8), end: key(random.below(keyCount)))
    }
  }

  private static func key(_ index: UInt64) -> [UInt8] { Array("x\(index % keyCount)".utf8) }
}
