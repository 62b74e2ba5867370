/// The destination of a state machine's snapshot parts.
///
///     func save(to parts: inout PartWriter<Part>) {
///       parts.write(.nextOrder(nextOrder))
///       parts.write(contentsOf: stock) { .stock($0.key, $0.value) }
///       parts.write(contentsOf: orders) { .order($0.key, $0.value) }
///     }
///
/// Sequences are read and converted lazily, so a snapshot never holds a second copy of the state.
public struct PartWriter<Part: Storable>: Sendable {
  private struct Source<Base: IteratorProtocol & Sendable>: IteratorProtocol, Sendable {
    var base: Base
    let transform: @Sendable (Base.Element) -> Part

    mutating func next() -> Part? { base.next().map(transform) }
  }

  private var sources: ArraySlice<any IteratorProtocol<Part> & Sendable> = []

  package init() {}

  /// Writes one part.
  public mutating func write(_ part: Part) { write(contentsOf: CollectionOfOne(part)) }

  /// Writes each element of a sequence as a part.
  public mutating func write<Parts: Sequence<Part>>(contentsOf parts: Parts)
  where Parts.Iterator: Sendable {
    sources.append(parts.makeIterator())
  }

  /// Writes one part for each element of a sequence.
  ///
  /// - Parameters:
  ///   - elements: The sequence, such as a ``SortedMap``.
  ///   - transform: A closure that converts an element to a part.
  public mutating func write<Elements: Sequence>(
    contentsOf elements: Elements,
    as transform: @escaping @Sendable (Elements.Element) -> Part
  ) where Elements.Iterator: Sendable {
    sources.append(Source(base: elements.makeIterator(), transform: transform))
  }

  /// Removes and returns the first part.
  package mutating func takePart() -> Part? {
    while !sources.isEmpty {
      if let part = sources[sources.startIndex].next() { return .some(part) }
      sources = sources.dropFirst()
    }
    return nil
  }
}
