/// A script's mutable objects, which values refer to by index.
///
/// Indices keep a suspended script a value, and make cycles and long chains of tables harmless.
/// There is no garbage collector, so tables and captured variables last until the script ends.
struct LuaHeap: Sendable {
  struct TableID: Equatable, Sendable {
    fileprivate let index: Int
  }

  /// The position of each `string.gmatch` iterator.
  var matchPositions: [Int] = []
  private var tables: [LuaTable] = []
  /// The values of the variables that closures have captured.
  private var cells: [LuaValue] = []
  /// The total size of the tables and of the cells' payloads.
  private var contentByteCount = 0

  var byteCount: Int {
    contentByteCount + MemoryLayout<LuaValue>.stride * cells.capacity
      + MemoryLayout<Int>.stride * matchPositions.capacity
  }

  subscript(cell cell: Int) -> LuaValue {
    get { cells[cell] }
    set {
      contentByteCount += newValue.payloadByteCount - cells[cell].payloadByteCount
      cells[cell] = newValue
    }
  }

  subscript(id: TableID) -> LuaTable { tables[id.index] }

  mutating func addCell(_ value: LuaValue) -> Int {
    contentByteCount += value.payloadByteCount
    cells.append(value)
    return cells.count - 1
  }

  mutating func add(_ table: LuaTable) -> TableID {
    contentByteCount += table.byteCount
    tables.append(table)
    return TableID(index: tables.count - 1)
  }

  mutating func update<Result>(_ id: TableID, _ body: (inout LuaTable) -> Result) -> Result {
    contentByteCount -= tables[id.index].byteCount
    defer { contentByteCount += tables[id.index].byteCount }
    return body(&tables[id.index])
  }
}
