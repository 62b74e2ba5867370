import RoostBase

/// What can be the value of a key.
///
/// A `Codable` type adopts it in one line, and is stored as JSON that every language and `kvctl` can read:
///
///     struct Job: Codable, Storable { var mail: String }
///
/// Text is stored as it is, and numbers in decimal, so that the cluster can add to them. A type whose size or speed matters
/// writes its own bytes.
public protocol Storable: Sendable {
  /// Appends the value's bytes.
  ///
  /// Equal values should have equal bytes. Beware of a `Set`: its order is another one in every process.
  func encode(into bytes: inout [UInt8]) throws

  /// Reads a value from all of its bytes.
  ///
  /// - Throws: ``ValueDecodingError``, or whatever else says best what is wrong.
  init(decoding bytes: [UInt8]) throws
}

/// Bytes that are no value of the type that was asked for.
public struct ValueDecodingError: Error, Hashable, CustomStringConvertible {
  /// What is wrong with them.
  public let description: String

  /// Says what is wrong.
  public init(_ description: String) { self.description = description }
}

extension Storable {
  /// The value's bytes.
  public func encoded() throws -> [UInt8] {
    var bytes: [UInt8] = []
    try encode(into: &bytes)
    return bytes
  }
}

extension Storable where Self: Codable {
  /// Appends the value as JSON, with the fields of each object in alphabetical order.
  public func encode(into bytes: inout [UInt8]) throws {
    let slot = TreeSlot()
    try slot.write(self, at: [])
    slot.tree.encode(into: &bytes)
  }

  /// Reads a value from JSON; fields that it does not know are passed over.
  public init(decoding bytes: [UInt8]) throws {
    do {
      self = try TreeDecoder(JSON(decoding: bytes), at: []).decode(Self.self)
    } catch let error as JSONError {
      throw ValueDecodingError("it is not JSON at byte \(error.offset): \(error.reason)")
    } catch let error as DecodingError {
      throw ValueDecodingError(error)
    }
  }
}

extension ValueDecodingError {
  init(_ error: DecodingError) {
    let context: DecodingError.Context
    let problem: String
    switch error {
    case .keyNotFound(let key, let found):
      (context, problem) = (found, "the field '\(key.stringValue)' is missing")
    case .typeMismatch(_, let found), .valueNotFound(_, let found), .dataCorrupted(let found):
      (context, problem) = (found, found.debugDescription)
    @unknown default:
      self.init("\(error)")
      return
    }
    let path = context.codingPath.map(\.stringValue).joined(separator: ".")
    self.init(path.isEmpty ? problem : "\(path): \(problem)")
  }
}

extension String: Storable {
  /// Appends the text as UTF-8.
  public func encode(into bytes: inout [UInt8]) { bytes += utf8 }

  /// Reads UTF-8.
  public init(decoding bytes: [UInt8]) throws {
    guard let text = String(validating: bytes, as: UTF8.self) else {
      throw ValueDecodingError("it is not UTF-8")
    }
    self = text
  }
}

extension Bool: Storable {}
extension Int: Storable {}
extension Int64: Storable {}
extension UInt8: Storable {}
extension UInt64: Storable {}
extension Double: Storable {}

extension Array: Storable where Element: Codable & Storable {
  /// Appends bytes as they are, and anything else as JSON.
  public func encode(into bytes: inout [UInt8]) throws {
    if let plain = self as? [UInt8] {
      bytes += plain
    } else {
      let slot = TreeSlot()
      try slot.write(self, at: [])
      slot.tree.encode(into: &bytes)
    }
  }

  /// Reads bytes as they are, and anything else from JSON.
  public init(decoding bytes: [UInt8]) throws {
    if let plain = bytes as? [Element] {
      self = plain
    } else {
      self = try StoredList(decoding: bytes).elements
    }
  }
}

/// A list that is read as every other `Codable` value is.
private struct StoredList<Element: Codable & Storable>: Codable, Storable {
  let elements: [Element]

  init(from decoder: any Decoder) throws { elements = try [Element](from: decoder) }

  func encode(to encoder: any Encoder) throws { try elements.encode(to: encoder) }
}

extension Dictionary: Storable where Key == String, Value: Codable & Storable {}
