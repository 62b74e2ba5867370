/// The types and collections that reflection has found in connections.
struct HolderCensus {
  private static let modules = [
    "RoostServer", "RoostCodec", "RoostHTTP", "RoostEtcd", "RoostRedis",
  ]

  private(set) var types: Set<String> = []
  /// Whether each collection, named `Type.property`, has ever had an element.
  private var collections: [String: Bool] = [:]
  /// The name of each type, or `nil` if it doesn't belong to the server or a frontend.
  private var names: [ObjectIdentifier: String?] = [:]

  var emptyCollections: Set<String> { Set(collections.filter { !$0.value }.keys) }

  mutating func visit(_ value: Any, as property: String = "") {
    let mirror = Mirror(reflecting: value)
    if [.collection, .dictionary, .set].contains(mirror.displayStyle) {
      collections[property] = collections[property] == true || !mirror.children.isEmpty
      // A dictionary's order differs between processes.
      let count = mirror.displayStyle == .collection ? 2 : 16
      guard mirror.displayStyle == .collection || mirror.children.count <= count else { return }
      for child in mirror.children.prefix(count) { visit(child.value, as: property) }
      return
    }
    let owner = name(of: mirror.subjectType)
    for child in mirror.children {
      visit(child.value, as: owner.map { "\($0).\(child.label ?? "")" } ?? property)
    }
  }

  private mutating func name(of type: Any.Type) -> String? {
    if let name = names[ObjectIdentifier(type)] { return name }
    let name = Self.modules.contains(where: String(reflecting: type).hasPrefix) ? "\(type)" : nil
    names[ObjectIdentifier(type)] = name
    if let name { types.insert(String(name.prefix { $0 != "<" })) }
    return name
  }
}
