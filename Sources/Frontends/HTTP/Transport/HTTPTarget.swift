import RoostBase

/// What a request is about: a path and the parameters behind it, both decoded.
///
/// An endpoint takes the parameters that it knows; one that is left over is refused, since a misspelt `ttl` that is
/// passed over would do harm.
package struct HTTPTarget: Equatable, Sendable {
  struct Parameter: Equatable, Sendable {
    let name: String
    let value: [UInt8]
  }

  package private(set) var path: [UInt8] = []
  private(set) var parameters: [Parameter] = []

  init() {}

  init(_ target: ArraySlice<UInt8>) throws(HTTPError) {
    guard target.first == UInt8(ascii: "/") else { throw .malformed("the path begins with /") }
    guard target.allSatisfy({ $0 > 32 && $0 < 127 && $0 != UInt8(ascii: "#") }) else {
      throw .malformed("the path holds a character that must be written as %XX")
    }
    let mark = target.firstIndex(of: UInt8(ascii: "?")) ?? target.endIndex
    path = try Self.decode(target[..<mark], plusIsSpace: false)
    for pair in target[mark...].dropFirst().split(separator: UInt8(ascii: "&")) {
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
    var place = text.startIndex
    while place < text.endIndex {
      switch text[place] {
      case UInt8(ascii: "%"):
        guard place + 2 < text.endIndex, let high = UInt8(hexadecimalDigit: text[place + 1]),
          let low = UInt8(hexadecimalDigit: text[place + 2])
        else { throw .malformed("two hexadecimal digits belong behind %") }
        bytes.append(high << 4 | low)
        place += 3
      case UInt8(ascii: "+") where plusIsSpace:
        bytes.append(32)
        place += 1
      case let byte:
        bytes.append(byte)
        place += 1
      }
    }
    return bytes
  }

  /// What follows `prefix` in the path, or nil if the path does not begin so.
  func path(after prefix: String) -> [UInt8]? {
    path.starts(with: prefix.utf8) ? Array(path.dropFirst(prefix.utf8.count)) : nil
  }

  // MARK: Parameters

  /// Takes a parameter out; nil if it is not there.
  mutating func take(_ name: String) throws(HTTPError) -> [UInt8]? {
    guard let place = parameters.firstIndex(where: { $0.name == name }) else { return nil }
    let value = parameters.remove(at: place).value
    guard !parameters.contains(where: { $0.name == name }) else {
      throw HTTPError(.badRequest, "the parameter \(name) stands there twice")
    }
    return value
  }

  /// Takes a parameter that has no value.
  mutating func takeFlag(_ name: String) throws(HTTPError) -> Bool {
    guard let value = try take(name) else { return false }
    guard value.isEmpty else {
      throw HTTPError(.badRequest, "the parameter \(name) takes no value")
    }
    return true
  }

  mutating func takeNumber(_ name: String) throws(HTTPError) -> UInt64? {
    guard let value = try take(name) else { return nil }
    guard let number = UInt64(digits: value) else {
      throw HTTPError(.badRequest, "the parameter \(name) is not a number")
    }
    return number
  }

  /// Takes a time and answers milliseconds: `30s`, `1.5s`, `250ms`, `5m`, `2h`, `1d`; a bare number is seconds.
  mutating func takeMilliseconds(_ name: String) throws(HTTPError) -> UInt64? {
    guard let value = try take(name) else { return nil }
    guard let milliseconds = Self.milliseconds(value) else {
      throw HTTPError(
        .badRequest,
        "the parameter \(name) is not a time",
        hint: "write 30s, 1.5s, 250ms, 5m, 2h or 1d"
      )
    }
    return milliseconds
  }

  private static func milliseconds(_ text: [UInt8]) -> UInt64? {
    let millisecond = Duration.milliseconds(1).attoseconds
    let decimals = text.drop { $0 != UInt8(ascii: ".") }.count { (48...57).contains($0) }
    // Reject excess precision instead of rounding it.
    guard let time = Units.time.parse(String(decoding: text, as: UTF8.self), defaultUnit: "s"),
      decimals <= 3, time.isMultiple(of: millisecond)
    else { return nil }
    return UInt64(exactly: time / millisecond)
  }

  /// Refuses parameters that no one has taken.
  func finish() throws(HTTPError) {
    if let parameter = parameters.first {
      throw HTTPError(
        .badRequest,
        "the parameter \(parameter.name) is unknown here",
        hint: "Docs/reference/HTTP.md lists what each path takes"
      )
    }
  }
}
