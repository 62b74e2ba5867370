import RoostBase
import RoostStore

/// A message between two members that repairs corrupt evicted values.
///
///     size  field
///     1     kind     1 `request`, 2 `reply`, 3 `entryRequest`
///     8     serial   omitted for `entryRequest`
///     ...   values   up to ``maxValueCount``, each a ``ValueID``
///
/// In a reply, each ID is followed by 0 (unavailable), 1 (compacted), or 2 and the length-prefixed
/// value.
enum ValueRepairMessage: Equatable, Sendable {
  struct Item: Equatable, Sendable {
    let id: ValueID
    let copy: ValueCopy
  }

  case request(serial: UInt64, [ValueID])
  case reply(serial: UInt64, [Item])
  /// Asks the leader for an empty entry, so that the sender can save and evict repaired values.
  case entryRequest

  static let maxValueCount = 256
  /// The total size of keys and values at which no more are added to a request or reply.
  static let targetByteCount = 1 << 20
}

extension ValueRepairMessage: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    let kind = try input.read(UInt8.self)
    guard (1...3).contains(kind) else { throw .invalid("value repair kind") }
    guard kind != 3 else {
      self = .entryRequest
      return
    }
    let serial = try input.read(UInt64.self)
    var items: [Item] = []
    while !input.isEmpty {
      guard items.count < Self.maxValueCount else { throw .invalid("value repair count") }
      let id = try ValueID(decoding: &input)
      let copy = kind == 2 ? try Self.decodeCopy(of: id, from: &input) : .unavailable
      items.append(Item(id: id, copy: copy))
    }
    self = kind == 1 ? .request(serial: serial, items.map(\.id)) : .reply(serial: serial, items)
  }

  private static func decodeCopy(
    of id: ValueID,
    from input: inout Span<UInt8>
  ) throws(WireError) -> ValueCopy {
    switch try input.read(UInt8.self) {
    case 0: return .unavailable
    case 1: return .compacted
    case 2: return .intact(try input.readPrefixedBytes("value", limit: id.valueByteCount))
    default: throw .invalid("value repair result")
    }
  }

  func encode(into output: inout [UInt8]) {
    switch self {
    case .request(let serial, let ids):
      output.append(1)
      output.append(littleEndian: serial)
      for id in ids { id.encode(into: &output) }
    case .reply(let serial, let items):
      output.append(2)
      output.append(littleEndian: serial)
      for item in items {
        item.id.encode(into: &output)
        switch item.copy {
        case .unavailable: output.append(0)
        case .compacted: output.append(1)
        case .intact(let value):
          output.append(2)
          output.append(prefixed: value)
        }
      }
    case .entryRequest: output.append(3)
    }
  }
}
