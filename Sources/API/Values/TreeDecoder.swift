import RoostBase

/// A decoder that reads `Decodable` values from a parsed JSON tree.
struct TreeDecoder: Decoder {
  let tree: JSON
  let codingPath: [any CodingKey]
  var userInfo: [CodingUserInfoKey: Any] { [:] }

  func decode<Value: Decodable>(_ type: Value.Type) throws -> Value {
    guard let scalar = type as? any JSONScalar.Type else {
      guard let form = FoundationForm(of: type) else { return try Value(from: self) }
      return try form.decode(type, from: self)
    }
    guard let value = scalar.init(tree: tree) as? Value else {
      throw mismatchError(type, "\(type)")
    }
    return value
  }

  func mismatchError(_ type: Any.Type, _ expected: String) -> DecodingError {
    let message = "expected \(expected) but found \(typeDescription)"
    let context = DecodingError.Context(codingPath: codingPath, debugDescription: message)
    return tree == .null ? .valueNotFound(type, context) : .typeMismatch(type, context)
  }

  /// The JSON type of the value, for use in error messages.
  private var typeDescription: String {
    switch tree {
    case .null: "null"
    case .bool: "a boolean"
    case .number: "a number"
    case .string: "a string"
    case .array: "an array"
    case .object: "an object"
    }
  }

  func container<Name: CodingKey>(
    keyedBy type: Name.Type
  ) throws -> KeyedDecodingContainer<Name> {
    guard case .object(let members) = tree else {
      throw mismatchError([String: Any].self, "an object")
    }
    // The parser rejects duplicate keys, so this can't trap.
    let fields = Dictionary(uniqueKeysWithValues: members.map { ($0.name, $0.value) })
    return KeyedDecodingContainer(KeyedContainer(fields: fields, codingPath: codingPath))
  }

  func unkeyedContainer() throws -> any UnkeyedDecodingContainer {
    guard case .array(let elements) = tree else { throw mismatchError([Any].self, "an array") }
    return UnkeyedContainer(elements: elements, codingPath: codingPath)
  }

  func singleValueContainer() -> any SingleValueDecodingContainer {
    SingleValueContainer(decoder: self)
  }

  private struct SingleValueContainer: SingleValueDecodingContainer {
    let decoder: TreeDecoder
    var codingPath: [any CodingKey] { decoder.codingPath }

    func decodeNil() -> Bool { decoder.tree == .null }
    func decode<Value: Decodable>(_ type: Value.Type) throws -> Value { try decoder.decode(type) }
    func decode(_ type: Int128.Type) throws -> Int128 { try decoder.decode(type) }
    func decode(_ type: UInt128.Type) throws -> UInt128 { try decoder.decode(type) }
  }

  private struct UnkeyedContainer: UnkeyedDecodingContainer {
    let elements: [JSON]
    let codingPath: [any CodingKey]
    var currentIndex = 0
    var count: Int? { elements.count }
    var isAtEnd: Bool { currentIndex == elements.count }

    /// Reads the next element, which stays available for another attempt if that fails.
    private mutating func next<Value>(_ read: (TreeDecoder) throws -> Value) throws -> Value {
      let path = codingPath + [currentIndex.codingKey]
      guard !isAtEnd else {
        let message = "unexpected end of array after \(elements.count) elements"
        let context = DecodingError.Context(codingPath: path, debugDescription: message)
        throw DecodingError.valueNotFound(Value.self, context)
      }
      let value = try read(TreeDecoder(tree: elements[currentIndex], codingPath: path))
      currentIndex += 1
      return value
    }

    mutating func decodeNil() throws -> Bool {
      guard !isAtEnd, elements[currentIndex] == .null else { return false }
      currentIndex += 1
      return true
    }

    mutating func decode<Value: Decodable>(_ type: Value.Type) throws -> Value {
      try next { try $0.decode(type) }
    }

    mutating func decode(_ type: Int128.Type) throws -> Int128 { try next { try $0.decode(type) } }
    mutating func decode(_ type: UInt128.Type) throws -> UInt128 {
      try next { try $0.decode(type) }
    }

    mutating func nestedContainer<Name: CodingKey>(
      keyedBy type: Name.Type
    ) throws -> KeyedDecodingContainer<Name> { try next { try $0.container(keyedBy: type) } }

    mutating func nestedUnkeyedContainer() throws -> any UnkeyedDecodingContainer {
      try next { try $0.unkeyedContainer() }
    }

    mutating func superDecoder() throws -> any Decoder { try next { $0 } }
  }

  private struct KeyedContainer<Key: CodingKey>: KeyedDecodingContainerProtocol {
    let fields: [String: JSON]
    let codingPath: [any CodingKey]
    var allKeys: [Key] { fields.keys.sorted().compactMap { Key(stringValue: $0) } }

    private func decoder(_ key: any CodingKey) throws -> TreeDecoder {
      guard let tree = fields[key.stringValue] else {
        let message = "field not found"
        throw DecodingError.keyNotFound(
          key,
          .init(codingPath: codingPath, debugDescription: message)
        )
      }
      return TreeDecoder(tree: tree, codingPath: codingPath + [key])
    }

    func contains(_ key: Key) -> Bool { fields[key.stringValue] != nil }
    func decodeNil(forKey key: Key) throws -> Bool { try decoder(key).tree == .null }

    func decode<Value: Decodable>(_ type: Value.Type, forKey key: Key) throws -> Value {
      try decoder(key).decode(type)
    }

    func decode(_ type: Int128.Type, forKey key: Key) throws -> Int128 {
      try decoder(key).decode(type)
    }

    func decode(_ type: UInt128.Type, forKey key: Key) throws -> UInt128 {
      try decoder(key).decode(type)
    }

    func nestedContainer<Name: CodingKey>(
      keyedBy type: Name.Type,
      forKey key: Key
    ) throws -> KeyedDecodingContainer<Name> { try decoder(key).container(keyedBy: type) }

    func nestedUnkeyedContainer(forKey key: Key) throws -> any UnkeyedDecodingContainer {
      try decoder(key).unkeyedContainer()
    }

    func superDecoder() -> any Decoder { decoderOrNull("super".codingKey) }
    func superDecoder(forKey key: Key) -> any Decoder { decoderOrNull(key) }

    private func decoderOrNull(_ key: any CodingKey) -> TreeDecoder {
      TreeDecoder(tree: fields[key.stringValue] ?? .null, codingPath: codingPath + [key])
    }
  }
}
