extension Array {
  /// Removes all elements and keeps the storage.
  ///
  /// Unlike `removeAll(keepingCapacity:)`, this costs almost nothing if the array is already empty.
  @inlinable
  package mutating func clear() { if !isEmpty { removeAll(keepingCapacity: true) } }
}
