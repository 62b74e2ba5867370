import RoostBase

/// The JSON form of a Foundation type that `JSONEncoder` encodes differently from the type's own
/// `Codable` conformance.
///
/// The types are recognized by name, so that this module doesn't link Foundation and a value's
/// stored form doesn't depend on which modules a program imports.
enum FoundationForm {
  /// A Base64 string.
  case data
  /// The absolute URL as a string.
  case url
  /// A number with all of its digits, or the same object as a `Double` for NaN.
  case decimal

  init?(of type: Any.Type) {
    // Unlike `String(reflecting:)`, this is a lookup in the runtime's cache.
    switch _typeName(type, qualified: true) {
    case "Foundation.Data", "FoundationEssentials.Data": self = .data
    case "Foundation.URL", "FoundationEssentials.URL": self = .url
    case "Foundation.Decimal", "FoundationEssentials.Decimal", "__C.NSDecimal": self = .decimal
    default: return nil
    }
  }

  /// Returns the JSON form of `value`, which must have the type that this form was created for.
  func tree(of value: some Encodable, at path: [any CodingKey]) throws -> JSON {
    switch self {
    case .data:
      guard let bytes = value as? any Sequence<UInt8> else { preconditionFailure("expected Data") }
      return .string(Base64.encode(Array(bytes)))
    case .url:
      let slot = TreeSlot()
      try value.encode(to: TreeEncoder(slot: slot, codingPath: path))
      return .string(Self.absoluteURL(slot.tree))
    case .decimal:
      let text = String(describing: value)
      return text == "NaN" ? .nonfinite("nan") : .number(text: text)
    }
  }

  /// Decodes a value from its JSON form.
  func decode<Value: Decodable>(_ type: Value.Type, from decoder: TreeDecoder) throws -> Value {
    func invalid(_ reason: String) -> DecodingError {
      .dataCorrupted(.init(codingPath: decoder.codingPath, debugDescription: reason))
    }
    let fields: JSON
    switch (self, decoder.tree) {
    case (.data, .string(let text)):
      guard let bytes = Base64.decode(text),
        let type = type as? any RangeReplaceableCollection.Type,
        let value = Self.collection(type, of: bytes) as? Value
      else { throw invalid("invalid Base64") }
      return value
    case (.url, .string): fields = .members(("relative", decoder.tree))
    case (.decimal, .nonfinite("nan")): fields = DecimalFields.nan.tree
    case (.decimal, .number(let text)):
      guard let decimal = DecimalFields(text) else { throw invalid("invalid Decimal \(text)") }
      fields = decimal.tree
    default: throw decoder.mismatchError(type, "\(type)")
    }
    return try Value(from: TreeDecoder(tree: fields, codingPath: decoder.codingPath))
  }

  private static func collection<Bytes: RangeReplaceableCollection>(
    _: Bytes.Type,
    of bytes: [UInt8]
  ) -> Any? { sameValue(bytes, as: [Bytes.Element].self).map { Bytes($0) } }

  /// Returns the absolute string of a URL that is encoded as `relative` and an optional `base`.
  private static func absoluteURL(_ fields: JSON) -> String {
    if case .string(let text) = fields { return text }
    let relative = String(decoding: fields["relative"]?.bytes ?? [], as: UTF8.self)
    guard let base = fields["base"] else { return relative }
    return URLReference(relative).resolved(against: URLReference(absoluteURL(base)))
  }
}

/// The fields that `Decimal`'s `Codable` conformance expects.
private struct DecimalFields {
  private var mantissa: UInt128 = 0
  private var exponent = 0
  private var isNegative = false

  /// NaN, which `Decimal` represents as a negative zero.
  static let nan = DecimalFields(isNegative: true)

  private init(isNegative: Bool) { self.isNegative = isNegative }

  /// Parses a JSON number, returning `nil` if it is malformed or out of range.
  ///
  /// Digits that don't fit in the mantissa are truncated.
  init?(_ text: String) {
    let parts = text.utf8.split(omittingEmptySubsequences: false) { $0 | 0x20 == UInt8(ascii: "e") }
    guard parts.count <= 2, let scale = parts.count == 2 ? Int32(Substring(parts[1])) : 0 else {
      return nil
    }
    let hasSign = parts[0].first == UInt8(ascii: "-")
    guard append(digits: parts[0].dropFirst(hasSign ? 1 : 0)) else { return nil }
    guard mantissa != 0 else {
      exponent = 0
      return
    }
    isNegative = hasSign
    exponent += Int(scale)
    while mantissa % 10 == 0, exponent < Int8.max {
      mantissa /= 10
      exponent += 1
    }
    while exponent > Int8.max, mantissa <= .max / 10 {
      mantissa *= 10
      exponent -= 1
    }
    guard Int8(exactly: exponent) != nil else { return nil }
  }

  /// Adds digits with an optional decimal point, returning `false` if they are malformed.
  private mutating func append(digits: Substring.UTF8View) -> Bool {
    var isFraction = false
    var isFull = false
    for byte in digits {
      if byte == UInt8(ascii: "."), !isFraction {
        isFraction = true
        continue
      }
      guard (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(byte) else { return false }
      let digit = UInt128(byte - UInt8(ascii: "0"))
      isFull = isFull || mantissa > (.max - digit) / 10
      if isFull { exponent += 1 } else { mantissa = mantissa * 10 + digit }
      if isFraction { exponent -= 1 }
    }
    return digits.count > (isFraction ? 1 : 0)
  }

  var tree: JSON {
    let words = (0..<8).map { JSON.number(UInt16(truncatingIfNeeded: mantissa >> (16 * $0))) }
    return .members(
      ("exponent", .number(exponent)),
      ("length", .number((128 - mantissa.leadingZeroBitCount + 15) / 16)),
      ("isNegative", .bool(isNegative)),
      ("isCompact", .bool(mantissa != 0)),
      ("mantissa", .array(words))
    )
  }
}

/// The components of a URL reference (RFC 3986), each including its delimiter.
private struct URLReference {
  private var scheme: Substring = ""
  private var authority: Substring = ""
  private var path: Substring
  private var query: Substring
  private var fragment: Substring

  init(_ text: String) {
    fragment = text.drop { $0 != "#" }
    path = text.prefix { $0 != "#" }
    query = path.drop { $0 != "?" }
    path = path.prefix { $0 != "?" }
    if let colon = path.prefix(while: { $0 != "/" }).firstIndex(of: ":") {
      scheme = path[...colon]
      path = path[colon...].dropFirst()
    }
    if path.hasPrefix("//") {
      let end = path.dropFirst(2).firstIndex(of: "/") ?? path.endIndex
      authority = path[..<end]
      path = path[end...]
    }
  }

  /// Returns the target of this reference, following section 5.2 of RFC 3986.
  func resolved(against base: URLReference) -> String {
    guard scheme.isEmpty, authority.isEmpty else {
      return "\(scheme.isEmpty ? base.scheme : scheme)\(authority)\(path)\(query)\(fragment)"
    }
    let origin = "\(base.scheme)\(base.authority)"
    guard !path.isEmpty else {
      return "\(origin)\(base.path)\(query.isEmpty ? base.query : query)\(fragment)"
    }
    let directory =
      base.path.lastIndex(of: "/").map { base.path[...$0] } ?? (base.authority.isEmpty ? "" : "/")
    let merged = path.hasPrefix("/") ? path : directory + path
    return "\(origin)\(Self.removingDotSegments(from: merged))\(query)\(fragment)"
  }

  private static func removingDotSegments(from path: Substring) -> String {
    let input = path.split(separator: "/", omittingEmptySubsequences: false)
    var output: [Substring] = []
    for segment in input where segment != "." {
      if segment != ".." {
        output.append(segment)
      } else if output != [""] {
        _ = output.popLast()
      }
    }
    if input.last == "." || input.last == ".." { output.append("") }
    return output.joined(separator: "/")
  }
}
