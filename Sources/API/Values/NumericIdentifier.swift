/// A strongly typed 64-bit number, such as a revision or a member ID.
///
/// Distinct types prevent passing one kind of number where another is expected. Each can be written
/// as an integer literal, and is printed, parsed, and stored as a plain decimal number. Use
/// `rawValue` to pass the number to another system.
public protocol NumericIdentifier: RawRepresentable<UInt64>, Comparable, Hashable, Codable,
  CodingKeyRepresentable, Storable, LosslessStringConvertible, ExpressibleByIntegerLiteral
{
  /// Creates an identifier from its numeric value.
  init(_ rawValue: UInt64)
}

extension NumericIdentifier {
  /// Creates an identifier from its numeric value.
  public init(rawValue: UInt64) { self.init(rawValue) }

  /// Creates an identifier from an integer literal.
  public init(integerLiteral value: UInt64) { self.init(value) }

  /// Parses a decimal number, returning `nil` if the text isn't one.
  public init?(_ description: String) {
    guard let value = UInt64(description) else { return nil }
    self.init(value)
  }

  /// Creates an identifier from a dictionary key, returning `nil` if it isn't a decimal number.
  public init?(codingKey: some CodingKey) { self.init(codingKey.stringValue) }

  /// The number in decimal.
  public var description: String { String(rawValue) }

  /// The number in decimal, which lets a dictionary keyed by identifiers encode as a JSON object.
  public var codingKey: any CodingKey { description.codingKey }

  /// Compares two identifiers numerically.
  public static func < (left: Self, right: Self) -> Bool { left.rawValue < right.rawValue }
}

/// A version of the store, incremented by each transaction that modifies it.
///
/// A new cluster is at revision 1, so the first write produces revision 2. In comparisons, a
/// missing key has revision 0.
public struct StoreRevision: NumericIdentifier {
  /// The revision number.
  public let rawValue: UInt64

  /// Creates a revision from its number.
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }

  /// Returns the revision that is `offset` revisions later.
  public static func + (revision: StoreRevision, offset: some BinaryInteger) -> StoreRevision {
    StoreRevision(UInt64(clamping: Int128(revision.rawValue) + Int128(offset)))
  }

  /// Returns the revision that is `offset` revisions earlier, or revision 0 if there is none.
  public static func - (revision: StoreRevision, offset: some BinaryInteger) -> StoreRevision {
    revision + -Int128(offset)
  }
}

/// A number that orders the grants of a lock: a later holder always has a greater token.
///
/// An external system can reject writes from a former holder by recording the greatest token that
/// it has seen.
public struct FencingToken: NumericIdentifier {
  /// The token's numeric value.
  public let rawValue: UInt64

  /// Creates a token from its numeric value.
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The ID of a cluster member, which is positive and unique within the cluster.
public struct MemberID: NumericIdentifier {
  /// The ID's numeric value.
  public let rawValue: UInt64

  /// Creates a member ID from its numeric value.
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The ID of a cluster, which is nonzero and the same on every member.
public struct RoostClusterID: NumericIdentifier {
  /// The ID's numeric value.
  public let rawValue: UInt64

  /// Creates a cluster ID from its numeric value.
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The ID of a lease, which the cluster never generates twice.
public struct LeaseID: NumericIdentifier {
  /// The ID's numeric value.
  public let rawValue: UInt64

  /// Creates a lease ID from its numeric value.
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The ID of a client's session, which is never reused.
public struct ClientSessionID: NumericIdentifier {
  /// The ID's numeric value.
  public let rawValue: UInt64

  /// Creates a session ID from its numeric value.
  public init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

extension Key {
  /// Appends a slash and an identifier, zero-padded so that keys sort in numeric order.
  public static func / (left: Key, right: some NumericIdentifier) -> Key { left / right.rawValue }
}
