import RoostBase

/// A type that maps directly to a JSON boolean, number, or string.
protocol JSONScalar {
  var tree: JSON { get }
  init?(tree: JSON)
}

/// A mutable node in the JSON tree being encoded.
///
/// This is a class because an encoder and its containers must all write to the same node.
final class TreeSlot {
  private var leaf: JSON?
  private var elements: [TreeSlot]?
  private var fields: [String: TreeSlot] = [:]

  var tree: JSON {
    leaf ?? elements.map { .array($0.map(\.tree)) } ?? .object(members)
  }

  /// The object's members, sorted by UTF-8 name because dictionary order varies between processes.
  private var members: [JSON.Member] {
    fields.sorted { $0.key.utf8.lexicographicallyPrecedes($1.key.utf8) }
      .map { JSON.Member($0.key, $0.value.tree) }
  }

  var count: Int { elements?.count ?? 0 }

  /// Appends a value as JSON, or throws if it is nested too deeply to be decoded again.
  static func encode(_ value: some Encodable, into bytes: inout [UInt8]) throws {
    let slot = TreeSlot()
    try slot.write(value, at: [])
    let tree = slot.tree
    try checkDepth(tree.depth)
    tree.encode(into: &bytes)
  }

  private static func checkDepth(_ depth: Int) throws {
    guard depth > JSON.depthLimit else { return }
    let reason = "nesting exceeds the maximum depth of \(JSON.depthLimit)"
    throw EncodingError.invalidValue(depth, .init(codingPath: [], debugDescription: reason))
  }

  func write(_ tree: JSON) { leaf = tree }

  func write<Value: Encodable>(_ value: Value, at path: [any CodingKey]) throws {
    // Stop before a long chain or a reference cycle overflows the stack.
    try Self.checkDepth(path.count)
    if let scalar = value as? any JSONScalar {
      leaf = scalar.tree
    } else if let form = FoundationForm(of: Value.self) {
      leaf = try form.tree(of: value, at: path)
    } else {
      try value.encode(to: TreeEncoder(slot: self, codingPath: path))
      if let elements, let collection = type(of: value) as? any UnorderedCollection.Type {
        leaf = .array(collection.sorted(elements.map(\.tree)))
      }
    }
  }

  func beginArray() { elements = elements ?? [] }

  func append() -> TreeSlot {
    let slot = TreeSlot()
    elements?.append(slot)
    return slot
  }

  func addField(_ name: String, reopens: Bool = false) -> TreeSlot {
    if reopens, let slot = fields[name], slot.leaf == nil { return slot }
    let slot = TreeSlot()
    fields[name] = slot
    return slot
  }
}

extension JSON {
  /// The number of arrays and objects that enclose the most deeply nested value.
  fileprivate var depth: Int {
    switch self {
    case .array(let elements): elements.reduce(0) { max($0, $1.depth + 1) }
    case .object(let members): members.reduce(0) { max($0, $1.value.depth + 1) }
    default: 0
    }
  }
}

/// An encoder that writes `Encodable` values to a ``TreeSlot``.
struct TreeEncoder: Encoder, SingleValueEncodingContainer {
  let slot: TreeSlot
  let codingPath: [any CodingKey]
  var userInfo: [CodingUserInfoKey: Any] { [:] }

  func container<Name: CodingKey>(keyedBy type: Name.Type) -> KeyedEncodingContainer<Name> {
    KeyedEncodingContainer(KeyedContainer(slot: slot, codingPath: codingPath))
  }

  func unkeyedContainer() -> any UnkeyedEncodingContainer {
    slot.beginArray()
    return UnkeyedContainer(slot: slot, codingPath: codingPath)
  }

  func singleValueContainer() -> any SingleValueEncodingContainer { self }

  // Each container's generic `encode` method also satisfies the overloads for primitive types,
  // except for 128-bit integers, whose default implementations throw.

  func encodeNil() { slot.write(.null) }
  func encode(_ value: Int128) { slot.write(value.tree) }
  func encode(_ value: UInt128) { slot.write(value.tree) }
  func encode<Value: Encodable>(_ value: Value) throws { try slot.write(value, at: codingPath) }

  private struct UnkeyedContainer: UnkeyedEncodingContainer {
    let slot: TreeSlot
    let codingPath: [any CodingKey]
    var count: Int { slot.count }

    mutating func encodeNil() { slot.append().write(.null) }
    mutating func encode(_ value: Int128) { slot.append().write(value.tree) }
    mutating func encode(_ value: UInt128) { slot.append().write(value.tree) }

    mutating func encode<Value: Encodable>(_ value: Value) throws {
      let path = codingPath + [count.codingKey]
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

  private struct KeyedContainer<Key: CodingKey>: KeyedEncodingContainerProtocol {
    let slot: TreeSlot
    let codingPath: [any CodingKey]

    mutating func encodeNil(forKey key: Key) { slot.addField(key.stringValue).write(.null) }
    mutating func encode(_ value: Int128, forKey key: Key) { encoder(key).slot.write(value.tree) }
    mutating func encode(_ value: UInt128, forKey key: Key) { encoder(key).slot.write(value.tree) }

    mutating func encode<Value: Encodable>(_ value: Value, forKey key: Key) throws {
      try slot.addField(key.stringValue).write(value, at: codingPath + [key])
    }

    /// Returns the encoder of a field, which adds to a container that was opened before.
    private func encoder(_ key: any CodingKey) -> TreeEncoder {
      let field = slot.addField(key.stringValue, reopens: true)
      return TreeEncoder(slot: field, codingPath: codingPath + [key])
    }

    mutating func nestedContainer<Name: CodingKey>(
      keyedBy type: Name.Type,
      forKey key: Key
    ) -> KeyedEncodingContainer<Name> { encoder(key).container(keyedBy: type) }

    mutating func nestedUnkeyedContainer(forKey key: Key) -> any UnkeyedEncodingContainer {
      encoder(key).unkeyedContainer()
    }

    mutating func superEncoder() -> any Encoder { encoder("super".codingKey) }
    mutating func superEncoder(forKey key: Key) -> any Encoder { encoder(key) }
  }
}
