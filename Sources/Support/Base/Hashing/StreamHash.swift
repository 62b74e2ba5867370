import RoostCChecksum

/// A fast 64-bit hash of a byte stream that detects accidental damage.
///
/// It is unrelated to any CRC, so it also detects the damage that a CRC-32C misses. The value
/// doesn't depend on how the stream is split into updates.
package struct StreamHash: Sendable {
  private var state = roost_stream_hash(hash: 0, word: 0, count: 0)

  package init() {}

  /// The hash of all bytes processed so far.
  package var value: UInt64 {
    roost_stream_hash_step(roost_stream_hash_step(state.hash, state.word), state.count)
  }

  package mutating func update(with bytes: borrowing Span<UInt8>) {
    // SAFETY: the pointer and count describe the same buffer, which outlives the call.
    state = unsafe bytes.withUnsafeBufferPointer { buffer in
      unsafe roost_stream_hash_update(state, buffer.baseAddress, buffer.count)
    }
  }
}
