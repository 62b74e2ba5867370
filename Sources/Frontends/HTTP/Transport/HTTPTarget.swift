import RoostBase
import RoostWire

/// The percent-decoded path and query parameters of a request.
///
/// An endpoint removes the parameters that it recognizes. Any that remain cause an error, because
/// silently ignoring a misspelled parameter such as `ttl` would be dangerous.
package struct HTTPTarget: Equatable, Sendable {
  struct Parameter: Equatable, Sendable {
    let name: String
    let value: [UInt8]
  }

  /// The limit on query parameters, each of which takes far more memory than its text.
  private static let maxParameterCount = 32

  package private(set) var path: [UInt8] = []
  private(set) var parameters: [Parameter] = []

  init() {}

  init(_ target: ArraySlice<UInt8>) throws(HTTPError) {
    guard target.first == UInt8(ascii: "/") else { throw .malformed("path must start with /") }
    guard target.allSatisfy({ $0 > 32 && $0 < 127 && $0 != UInt8(ascii: "#") }) else {
      throw .malformed("URL contains a character that must be percent-encoded")
    }
    let queryStart = target.firstIndex(of: UInt8(ascii: "?")) ?? target.endIndex
    path = try Self.decode(target[..<queryStart], plusIsSpace: false)
    for pair in target[queryStart...].dropFirst().split(separator: UInt8(ascii: "&")) {
      guard parameters.count < Self.maxParameterCount else {
        throw .malformed("URL has more than \(Self.maxParameterCount) parameters")
      }
      let equals = pair.firstIndex(of: UInt8(ascii: "=")) ?? pair.endIndex
      let name = try Self.decode(pair[..<equals], plusIsSpace: true)
      let value = try Self.decode(pair[equals...].dropFirst(), plusIsSpace: true)
      parameters.append(Parameter(name: String(decoding: name, as: UTF8.self), value: value))
    }
  }

  private static func decode(
    _ text: ArraySlice<UInt8>,
    plusIsSpace: Bool
  ) throws(HTTPError) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.reserveCapacity(text.count)
    var index = text.startIndex
    while index < text.endIndex {
      switch text[index] {
      case UInt8(ascii: "%"):
        guard index + 2 < text.endIndex, let high = UInt8(hexadecimalDigit: text[index + 1]),
          let low = UInt8(hexadecimalDigit: text[index + 2])
        else { throw .malformed("invalid percent-encoding: expected two hex digits after %") }
        bytes.append(high << 4 | low)
        index += 3
      case UInt8(ascii: "+") where plusIsSpace:
        bytes.append(32)
        index += 1
      case let byte:
        bytes.append(byte)
        index += 1
      }
    }
    return bytes
  }

  /// Returns the rest of the path after `prefix`, or `nil` if the path doesn't have that prefix.
  func path(after prefix: String) -> [UInt8]? {
    path.starts(with: prefix.utf8) ? Array(path.dropFirst(prefix.utf8.count)) : nil
  }

  // MARK: Parameters

  /// Removes a parameter and returns its value, or returns `nil` if it is absent.
  mutating func take(_ name: String) throws(HTTPError) -> [UInt8]? {
    guard let index = parameters.firstIndex(where: { $0.name == name }) else { return nil }
    let value = parameters.remove(at: index).value
    guard !parameters.contains(where: { $0.name == name }) else {
      throw HTTPError(.badRequest, "duplicate parameter '\(name)'")
    }
    return value
  }

  /// Removes and returns all parameters.
  mutating func takeAll() -> [Parameter] {
    defer { parameters = [] }
    return parameters
  }

  /// Removes a Boolean parameter and returns whether it is set, which it is if it has no value.
  mutating func takeFlag(_ name: String) throws(HTTPError) -> Bool {
    guard let value = try take(name) else { return false }
    switch String(decoding: value, as: UTF8.self) {
    case "", "true": return true
    case "false": return false
    default:
      throw HTTPError(.badRequest, "invalid value for '\(name)': expected true, false, or no value")
    }
  }

  mutating func takeReadLevel() throws(HTTPError) -> ReadLevel {
    try takeFlag("local") ? .serializable : .linearizable
  }

  /// Removes a parameter that holds a key, a prefix, or a list cursor.
  mutating func takeKey(
    _ name: String,
    limit: Int = CommandLimits.keyByteCount
  ) throws(HTTPError) -> [UInt8]? {
    guard let key = try take(name) else { return nil }
    guard key.count <= limit else {
      throw HTTPError(.badRequest, "'\(name)' must not exceed \(limit) bytes")
    }
    return key
  }

  mutating func takeNumber(_ name: String) throws(HTTPError) -> UInt64? {
    guard let value = try take(name) else { return nil }
    guard let number = UInt64(digits: value) else {
      throw HTTPError(.badRequest, "invalid value for '\(name)': expected a non-negative integer")
    }
    return number
  }

  /// Removes a duration parameter and returns its value in milliseconds.
  ///
  /// Accepts values such as `30s`, `1.5s`, `250ms`, `5m`, `2h`, and `1d`. The default unit is
  /// seconds.
  mutating func takeMilliseconds(_ name: String) throws(HTTPError) -> UInt64? {
    guard let value = try take(name) else { return nil }
    guard let milliseconds = Self.milliseconds(value) else {
      throw HTTPError(
        .badRequest,
        "invalid value for '\(name)': expected a duration",
        hint: "use a value such as 30s, 1.5s, 250ms, 5m, 2h, or 1d"
      )
    }
    return milliseconds
  }

  static func milliseconds(_ text: [UInt8]) -> UInt64? {
    let millisecond = Duration.milliseconds(1).attoseconds
    let decimals = text.drop { $0 != UInt8(ascii: ".") }.count { (48...57).contains($0) }
    // Reject excess precision instead of rounding it.
    guard let time = Units.time.parse(String(decoding: text, as: UTF8.self), defaultUnit: "s"),
      decimals <= 3, time.isMultiple(of: millisecond)
    else { return nil }
    return UInt64(exactly: time / millisecond)
  }

  /// Throws an error if any parameter hasn't been consumed.
  func rejectUnknownParameters() throws(HTTPError) {
    if let parameter = parameters.first {
      throw HTTPError(
        .badRequest,
        "unknown parameter '\(parameter.name)'",
        hint: "see Docs/reference/HTTP.md for each endpoint's parameters"
      )
    }
  }
}
