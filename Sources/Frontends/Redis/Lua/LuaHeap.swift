/// A script's mutable objects, which values refer to by index.
///
/// Indices keep a suspended script a value, and make cycles and long chains of tables harmless.
/// There is no garbage collector, so a table lasts until the script ends.
struct LuaHeap: Sendable {
  struct TableID: Equatable, Sendable {
    fileprivate let index: Int
  }

  /// The position of each `string.gmatch` iterator.
  var matchPositions: [Int] = []
  private var tables: [LuaTable] = []
  private var tableByteCount = 0

  var byteCount: Int { tableByteCount + 2 * MemoryLayout<Int>.stride * matchPositions.count }

  subscript(id: TableID) -> LuaTable { tables[id.index] }

  mutating func add(_ table: LuaTable) -> TableID {
    tableByteCount += table.byteCount
    tables.append(table)
    return TableID(index: tables.count - 1)
  }

  mutating func update<Result>(_ id: TableID, _ body: (inout LuaTable) -> Result) -> Result {
    tableByteCount -= tables[id.index].byteCount
    defer { tableByteCount += tables[id.index].byteCount }
    return body(&tables[id.index])
  }
}
