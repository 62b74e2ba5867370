import RoostBase

/// A collection that encodes its elements in hash order, which differs between processes.
protocol UnorderedCollection {
  /// The number of consecutive array items that each element occupies.
  static var itemsPerElement: Int { get }
}

extension Set: UnorderedCollection {
  static var itemsPerElement: Int { 1 }
}

extension Dictionary: UnorderedCollection {
  /// Keys and values alternate, unless the keys can be the names in a JSON object.
  static var itemsPerElement: Int { 2 }
}

extension UnorderedCollection {
  /// Sorts the elements of the collection's encoding, numerically if they are numbers.
  static func sorted(_ items: [JSON]) -> [JSON] {
    let elements = stride(from: 0, to: items.count, by: itemsPerElement).map { start in
      let element = Array(items[start..<start + itemsPerElement])
      let number = if case .number(let text) = element[0] { Double(text) ?? 0 } else { 0.0 }
      return (items: element, number: number, bytes: JSON.array(element).encoded())
    }
    return elements.sorted {
      $0.number == $1.number ? $0.bytes.lexicographicallyPrecedes($1.bytes) : $0.number < $1.number
    }.flatMap(\.items)
  }
}
