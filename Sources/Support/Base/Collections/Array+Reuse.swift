extension Array {
  /// Removes all elements and keeps the storage.
  ///
  /// Unlike `removeAll(keepingCapacity:)`, this costs almost nothing if the array is already empty.
  @inlinable
  package mutating func clear() { if !isEmpty { removeAll(keepingCapacity: true) } }

  /// Shrinks the storage if three quarters of it are unused, in amortized O(1) per removal.
  @inlinable
  package mutating func releaseSpareCapacity() { if capacity > 4 * count { self = map(\.self) } }
}
