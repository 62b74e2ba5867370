/// The byte that identifies a successful ``Reply``.
@usableFromInline
enum ReplyKind: UInt8 {
  case done = 0
  case written = 1
  case deleted = 2
  case value = 3
  case page = 4
  case transaction = 5
  case sessionOpened = 6
  case leaseGranted = 7
  case renewed = 8
  case lock = 9
  case released = 10
  case outcome = 11
  case watching = 12
  case boundedRead = 13
  case machine = 14
  case deferred = 15
  case grants = 16

  /// The first of the values that identify an ``Inspection``.
  static let firstInspection: UInt8 = 32
}
