import Foundation
import RoostBase
import RoostFoundation
import Testing

/// Compares Roost's coders with Foundation's on random JSON.
@Suite struct FoundationComparisonTests {
  /// Any JSON value, in the first of several representations that can be decoded.
  private struct Flexible: Codable, Storable, CustomStringConvertible {
    @TaskLocal static var order: [any (Codable & Sendable).Type] = []

    private var value: (any Codable & Sendable)?
    /// Whether each earlier representation failed with `valueNotFound`, or another error.
    private var failures: [Bool] = []

    init(from decoder: any Decoder) throws {
      let container = try decoder.singleValueContainer()
      for type in Self.order where value == nil {
        do { value = try container.decode(type) } catch DecodingError.valueNotFound {
          // Only for `Bool`, Foundation reports null as a type mismatch.
          failures.append(type != Bool.self)
        } catch { failures.append(false) }
      }
    }

    func encode(to encoder: any Encoder) throws {
      var container = encoder.singleValueContainer()
      guard let value else { return try container.encodeNil() }
      try container.encode(value)
    }

    var description: String {
      let fields = (value as? [String: Flexible])?.sorted { $0.key < $1.key }
      let content: Any? = fields ?? (value as? Data)?.base64EncodedString() ?? value
      return "\(failures) \(content ?? "nil")"
    }
  }

  private static let types: [any (Codable & Sendable).Type] = [
    Bool.self, Int8.self, Int.self, Float.self, Double.self, Decimal.self, String.self, Data.self,
    URL.self, UUID.self, [Flexible].self, [String: Flexible].self,
  ]
  private static let leaves = #"""
    null true 0 1 -7 300 1.0 0.25 -1.5e3 1e39 1e-50 1e999 9007199254740993 "" "1" "007" "1.5"
    "550e8400" "Infinity" "inf" "-inf" "Nan" "NaN" "nan" "0x1p9999" "true" "null" "AQID" "a:b"
    "\u00e9\n" "E621E1F8-C36C-495A-93FC-0C247A3E6E5F" [1,2] {"relative":"a:b"}
    """#.split(whereSeparator: \.isWhitespace)

  private static func document(depth: Int, _ random: inout SplitMix64) -> String {
    guard depth > 0, random.chance(1, in: 2) else {
      return String(leaves[Int(random.below(UInt64(leaves.count)))])
    }
    let children = (0..<random.below(4)).map { _ in document(depth: depth - 1, &random) }
    if random.chance(1, in: 2) { return "[\(children.joined(separator: ","))]" }
    return "{\(children.enumerated().map { "\"k\($0)\":\($1)" }.joined(separator: ","))}"
  }

  @Test func decodesSameRepresentationAsFoundation() throws {
    for seed in 0..<UInt64(500) {
      var random = SplitMix64(seed: seed)
      let order = Self.types.map { (random.next(), $0) }.sorted { $0.0 < $1.0 }.map(\.1)
      let text = Self.document(depth: 2, &random)
      try Flexible.$order.withValue(order) {
        let value = try Flexible(decoding: Array(text.utf8))
        for bytes in try [Array(text.utf8), value.encoded(), Array(JSONEncoder().encode(value))] {
          let expected = try JSONDecoder().decode(Flexible.self, from: Data(bytes)).description
          let actual = try Flexible(decoding: bytes).description
          #expect(actual == expected, "seed \(seed): \(text) as \(order)")
        }
      }
    }
  }

  @Test func readsMissingSuperclassAsNull() throws {
    struct Child: Codable, Storable {
      enum CodingKeys: CodingKey { case isNull }
      let isNull: Bool

      init(from decoder: any Decoder) throws {
        let parent = try decoder.container(keyedBy: CodingKeys.self).superDecoder(forKey: .isNull)
        isNull = try parent.singleValueContainer().decodeNil()
      }
    }
    #expect(try JSONDecoder().decode(Child.self, from: Data("{}".utf8)).isNull)
    #expect(try Child(decoding: Array("{}".utf8)).isNull)
  }
}
