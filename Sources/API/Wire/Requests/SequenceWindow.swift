import RoostBase

/// A sliding window that allocates and tracks the sequence numbers of a session's requests.
///
/// The cluster rejects sequence numbers that are `size` or more above `firstIncomplete`. Requests
/// that were abandoned or are waiting for a lock stay in the window so that their outcome can be
/// queried. Once the window is more than half full, it slides past them. This is safe because the
/// cluster never executes a request below `firstIncomplete`, no matter how late it arrives.
@usableFromInline
package struct SequenceWindow: Sendable {
  /// The size of the cluster's window for each session.
  package static let maxSize: UInt64 = 512

  /// The maximum number of sequence numbers in the window.
  @usableFromInline let size: UInt64
  @usableFromInline package private(set) var firstIncomplete: UInt64
  @usableFromInline package private(set) var next: UInt64
  /// The sequence numbers whose replies have arrived.
  private var acknowledged = Bitmap()
  /// The sequence numbers that the window may slide past without a reply.
  private var skippable = Bitmap()

  /// Creates an empty window that starts at `first`.
  package init(from first: UInt64, size: UInt64 = maxSize) {
    precondition((1...Self.maxSize).contains(size), "window size is out of range")
    self.size = size
    firstIncomplete = first
    next = first
  }

  @inlinable
  package var hasCapacity: Bool { next - firstIncomplete < size }

  /// Allocates the next sequence number.
  ///
  /// - Precondition: `hasCapacity` is `true`.
  package mutating func allocate() -> SequenceNumber {
    precondition(hasCapacity, "sequence window is full")
    let sequence = next
    next += 1
    if next - firstIncomplete > size / 2 { slide(pastSkippable: true) }
    return SequenceNumber(sequence)
  }

  /// Records that the reply for `sequence` has arrived.
  package mutating func acknowledge(_ sequence: SequenceNumber) {
    guard (firstIncomplete..<next).contains(sequence.rawValue) else { return }
    acknowledged[sequence.rawValue] = true
    slide(pastSkippable: next - firstIncomplete > size / 2)
  }

  /// Allows the window to slide past `sequence` when it runs low on capacity.
  package mutating func markSkippable(_ sequence: SequenceNumber) {
    guard (firstIncomplete..<next).contains(sequence.rawValue) else { return }
    skippable[sequence.rawValue] = true
    slide(pastSkippable: next - firstIncomplete > size / 2)
  }

  /// Slides past all leading sequence numbers that are acknowledged or skippable.
  package mutating func reclaimSkippable() { slide(pastSkippable: true) }

  private mutating func slide(pastSkippable: Bool) {
    // A newly allocated sequence number has neither bit set, so the window never slides past it.
    while firstIncomplete < next,
      acknowledged[firstIncomplete] || (pastSkippable && skippable[firstIncomplete])
    {
      acknowledged[firstIncomplete] = false
      skippable[firstIncomplete] = false
      firstIncomplete += 1
    }
  }

  private struct Bitmap: Sendable {
    private var words = [UInt64](repeating: 0, count: Int(SequenceWindow.maxSize / 64))

    subscript(sequence: UInt64) -> Bool {
      get { words[Self.wordIndex(sequence)] & Self.mask(sequence) != 0 }
      set {
        if newValue {
          words[Self.wordIndex(sequence)] |= Self.mask(sequence)
        } else {
          words[Self.wordIndex(sequence)] &= ~Self.mask(sequence)
        }
      }
    }

    private static func wordIndex(_ sequence: UInt64) -> Int {
      Int(sequence % SequenceWindow.maxSize / 64)
    }
    private static func mask(_ sequence: UInt64) -> UInt64 { 1 << (sequence % 64) }
  }
}
