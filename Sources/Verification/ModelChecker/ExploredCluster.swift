/// A global state, represented by the IDs of its interned node states and messages.
struct ExploredCluster {
  /// The ID assigned to this state when it was first visited.
  var state: UInt32 = 0
  var history: UInt32 = 0
  var nodes: [UInt32] = []
  /// The in-flight messages, without duplicates.
  var packets: [UInt32] = []

  func write(to record: inout [UInt32]) {
    record.removeAll(keepingCapacity: true)
    record.append(state)
    record.append(history)
    record.append(contentsOf: nodes)
    record.append(contentsOf: packets)
  }

  mutating func read(_ record: [UInt32], nodeCount: Int) {
    state = record[0]
    history = record[1]
    nodes.removeAll(keepingCapacity: true)
    nodes.append(contentsOf: record[2..<(2 + nodeCount)])
    packets.removeAll(keepingCapacity: true)
    packets.append(contentsOf: record[(2 + nodeCount)...])
  }

  mutating func copy(_ other: ExploredCluster) {
    state = other.state
    history = other.history
    nodes.removeAll(keepingCapacity: true)
    nodes.append(contentsOf: other.nodes)
    packets.removeAll(keepingCapacity: true)
    packets.append(contentsOf: other.packets)
  }
}

/// An event that can occur in a state.
struct ExploredEvent {
  let slot: Int
  let transition: UInt32
  /// The index of the delivered message in the in-flight list, or `nil` if this isn't a delivery.
  var packetIndex: Int?
  var cost = ExploredHistory.Cost.free
  let action: ExploredAction
}

/// A 32-bit encoding of an event, valid within one search.
struct ExploredAction {
  let rawValue: UInt32

  private static let kindShift: UInt32 = 30

  enum Kind {
    case move(Int)
    case delivery(UInt32)
    case duplicate(UInt32)
  }

  init(rawValue: UInt32) { self.rawValue = rawValue }

  init(_ kind: Kind) {
    rawValue =
      switch kind {
      case .move(let index): UInt32(index)
      case .delivery(let packet): packet | 1 << Self.kindShift
      case .duplicate(let packet): packet | 2 << Self.kindShift
      }
  }

  var kind: Kind {
    let payload = rawValue & (1 << Self.kindShift - 1)
    switch rawValue >> Self.kindShift {
    case 0: return .move(Int(payload))
    case 1: return .delivery(payload)
    default: return .duplicate(payload)
    }
  }
}
