/// A point in time on the local monotonic clock, in nanoseconds.
///
/// Instants aren't comparable across machines or reboots. Arithmetic saturates instead of trapping,
/// so a faulty clock can't crash the node.
@usableFromInline
package struct Instant: Hashable, Comparable, Sendable {
  @usableFromInline
  package let nanoseconds: UInt64

  @inlinable
  package init(nanoseconds: UInt64) { self.nanoseconds = nanoseconds }

  /// The latest representable instant, used when there is no deadline.
  @inlinable
  package static var distantFuture: Instant { Instant(nanoseconds: .max) }

  @inlinable
  package static func < (left: Instant, right: Instant) -> Bool {
    left.nanoseconds < right.nanoseconds
  }

  /// Returns the instant `nanoseconds` after this one.
  @inlinable
  package func advanced(byNanoseconds nanoseconds: UInt64) -> Instant {
    let (sum, overflow) = self.nanoseconds.addingReportingOverflow(nanoseconds)
    return Instant(nanoseconds: overflow ? .max : sum)
  }

  /// Returns the instant `duration` after this one, treating a negative duration as zero.
  @inlinable
  package func advanced(by duration: Duration) -> Instant {
    advanced(byNanoseconds: duration.wholeNanoseconds)
  }

  /// Returns the instant that is `nanoseconds` before this one, or the clock's start.
  @inlinable
  package func earlier(by nanoseconds: UInt64) -> Instant {
    Instant(nanoseconds: self.nanoseconds - min(self.nanoseconds, nanoseconds))
  }

  /// Returns the nanoseconds elapsed since `earlier`, or 0 if `earlier` is after this instant.
  @inlinable
  package func nanoseconds(since earlier: Instant) -> UInt64 {
    nanoseconds > earlier.nanoseconds ? nanoseconds - earlier.nanoseconds : 0
  }
}

extension Duration {
  /// The duration in nanoseconds, clamped to the range of `UInt64`.
  @inlinable
  package var wholeNanoseconds: UInt64 { UInt64(clamping: attoseconds / 1_000_000_000) }
}
