import RoostBase

/// What JSON has a form of its own for.
protocol JSONScalar {
  var tree: JSON { get }
  init?(tree: JSON)
}

/// A place in a tree that a value is written to.
///
/// Encoders hand out containers that write to the same place, which is why it is a class.
final class TreeSlot {
  private var leaf: JSON?
  private var elements: [TreeSlot]?
  private var fields: [String: TreeSlot] = [:]

  var tree: JSON {
    leaf ?? elements.map { .list($0.map(\.tree)) } ?? .object(members)
  }

  /// In the order of their names' bytes, since a dictionary has another order in every process.
  private var members: [JSON.Member] {
    fields.sorted { $0.key.utf8.lexicographicallyPrecedes($1.key.utf8) }
      .map { JSON.Member($0.key, $0.value.tree) }
  }

  var count: Int { elements?.count ?? 0 }

  func write(_ tree: JSON) { leaf = tree }

  func write<Value: Encodable>(_ value: Value, at path: [any CodingKey]) throws {
    if let scalar = value as? any JSONScalar {
      leaf = scalar.tree
    } else {
      try value.encode(to: TreeEncoder(slot: self, codingPath: path))
    }
  }

  func becomeList() { elements = elements ?? [] }

  func append() -> TreeSlot {
    let slot = TreeSlot()
    elements?.append(slot)
    return slot
  }

  func field(_ name: String) -> TreeSlot {
    let slot = TreeSlot()
    fields[name] = slot
    return slot
  }
}

/// Writes a `Codable` value to a ``TreeSlot``.
struct TreeEncoder: Encoder {
  let slot: TreeSlot
  let codingPath: [any CodingKey]
  var userInfo: [CodingUserInfoKey: Any] { [:] }

  func container<Name: CodingKey>(keyedBy type: Name.Type) -> KeyedEncodingContainer<Name> {
    KeyedEncodingContainer(Fields(slot: slot, codingPath: codingPath))
  }

  func unkeyedContainer() -> any UnkeyedEncodingContainer {
    slot.becomeList()
    return Elements(slot: slot, codingPath: codingPath)
  }

  func singleValueContainer() -> any SingleValueEncodingContainer {
    Single(slot: slot, codingPath: codingPath)
  }

  // The generic method of each container stands for those of all number types, too.

  private struct Single: SingleValueEncodingContainer {
    let slot: TreeSlot
    let codingPath: [any CodingKey]

    mutating func encodeNil() { slot.write(.null) }
    mutating func encode<Value: Encodable>(_ value: Value) throws {
      try slot.write(value, at: codingPath)
    }
  }

  private struct Elements: UnkeyedEncodingContainer {
    let slot: TreeSlot
    let codingPath: [any CodingKey]
    var count: Int { slot.count }

    mutating func encodeNil() { slot.append().write(.null) }

    mutating func encode<Value: Encodable>(_ value: Value) throws {
      let path = codingPath + [PathStep(count)]
      try slot.append().write(value, at: path)
    }

    mutating func nestedContainer<Name: CodingKey>(
      keyedBy type: Name.Type
    ) -> KeyedEncodingContainer<Name> {
      TreeEncoder(slot: slot.append(), codingPath: codingPath).container(keyedBy: type)
    }

    mutating func nestedUnkeyedContainer() -> any UnkeyedEncodingContainer {
      TreeEncoder(slot: slot.append(), codingPath: codingPath).unkeyedContainer()
    }

    mutating func superEncoder() -> any Encoder {
      TreeEncoder(slot: slot.append(), codingPath: codingPath)
    }
  }

  private struct Fields<Key: CodingKey>: KeyedEncodingContainerProtocol {
    let slot: TreeSlot
    let codingPath: [any CodingKey]

    mutating func encodeNil(forKey key: Key) { slot.field(key.stringValue).write(.null) }

    mutating func encode<Value: Encodable>(_ value: Value, forKey key: Key) throws {
      try slot.field(key.stringValue).write(value, at: codingPath + [key])
    }

    private func encoder(_ key: any CodingKey) -> TreeEncoder {
      TreeEncoder(slot: slot.field(key.stringValue), codingPath: codingPath + [key])
    }

    mutating func nestedContainer<Name: CodingKey>(
      keyedBy type: Name.Type,
      forKey key: Key
    ) -> KeyedEncodingContainer<Name> { encoder(key).container(keyedBy: type) }

    mutating func nestedUnkeyedContainer(forKey key: Key) -> any UnkeyedEncodingContainer {
      encoder(key).unkeyedContainer()
    }

    mutating func superEncoder() -> any Encoder { encoder(PathStep("super")) }
    mutating func superEncoder(forKey key: Key) -> any Encoder { encoder(key) }
  }
}

/// A step of a path that no type of the application names.
struct PathStep: CodingKey {
  let stringValue: String
  let intValue: Int?

  init(_ name: String) {
    stringValue = name
    intValue = nil
  }

  init(_ place: Int) {
    stringValue = "\(place)"
    intValue = place
  }

  init?(stringValue: String) { self.init(stringValue) }
  init?(intValue: Int) { self.init(intValue) }
}
