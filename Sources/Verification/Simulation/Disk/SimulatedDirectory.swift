import RoostBase
import RoostJournal

/// The directory of a simulated disk, which tracks unsynced changes to both names and contents.
struct SimulatedDirectory: Equatable {
  private enum NameChange: Equatable {
    case link(String, Int)
    case rename(String, String)
    case remove(String)
  }

  private var files: [Int: SimulatedFile] = [:]
  var nextFileID = 1
  private var current: [String: Int] = [:]
  private var durable: [String: Int] = [:]
  private var unsynced: [NameChange] = []

  var byteCount: Int { files.values.reduce(0) { $0 + $1.current.count } }

  var names: [String] { current.keys.sorted() }

  func file(_ name: String) throws(DiskError) -> SimulatedFile {
    guard let id = current[name], let file = files[id] else {
      throw DiskError(operation: "read", file: name, reason: .notFound, code: 0)
    }
    return file
  }

  mutating func write(_ bytes: [UInt8], to name: String, at offset: Int) throws(DiskError) {
    let id = try fileID(of: name)
    files[id]?.write(bytes, at: offset)
  }

  /// Writes to a file by ID and syncs it, or does nothing if the file no longer exists.
  mutating func completeLateWrite(_ bytes: [UInt8], in file: Int, at offset: Int) {
    files[file]?.writeThrough(bytes, at: offset)
  }

  /// Writes to a file by ID, regardless of its current name.
  mutating func write(_ bytes: [UInt8], in file: Int, at offset: Int) {
    files[file]?.write(bytes, at: offset)
  }

  /// Writes to a file and syncs it.
  mutating func writeThrough(
    _ bytes: [UInt8],
    to name: String,
    at offset: Int
  ) throws(DiskError) {
    let id = try fileID(of: name)
    files[id]?.writeThrough(bytes, at: offset)
  }

  mutating func perform(_ operation: DiskOperation, capacity: Int?) throws(DiskError) {
    switch operation {
    case .fill(let name, let byteCount), .allocate(let name, let byteCount):
      do throws(DiskError) {
        try checkCapacity(byteCount, for: name, capacity: capacity)
      } catch {
        // A failed allocation still consumes all remaining space.
        let id = open(name)
        let currentSize = files[id]?.current.count ?? 0
        let freeBytes = max(0, (capacity ?? 0) - self.byteCount)
        files[id]?.fill(byteCount: currentSize + freeBytes)
        throw error
      }
      files[open(name)]?.fill(byteCount: byteCount)
    case .write(let name, let offset, let bytes):
      try checkCapacity(offset + bytes.count, for: name, capacity: capacity)
      files[open(name)]?.write(bytes, at: offset)
    case .sync(let name): files[try fileID(of: name)]?.sync()
    case .rename(let name, let newName):
      _ = try fileID(of: name)
      change(.rename(name, newName))
    case .remove(let name): change(.remove(name))
    case .syncDirectory:
      durable = current
      unsynced = []
      removeUnlinkedFiles()
    case .pause: break
    case .verify(let name, let offset, let byteCount, let checksum):
      let content = try file(name).durable.dropFirst(offset).prefix(byteCount)
      guard CRC32C(of: [UInt8](content).span).value == checksum else {
        throw DiskError(operation: "verify", file: name, reason: .checksumMismatch, code: 0)
      }
    }
  }

  mutating func crash(keeping shouldKeep: () -> Bool) {
    current = durable
    for change in unsynced where shouldKeep() { Self.apply(change, to: &current) }
    durable = current
    unsynced = []
    for id in files.keys.sorted() { files[id]?.crash(keeping: shouldKeep) }
    removeUnlinkedFiles()
  }

  mutating func corrupt(
    _ name: String,
    _ range: Range<Int>,
    _ body: (UInt8) -> UInt8
  ) throws(DiskError) {
    files[try fileID(of: name)]?.corrupt(range, body)
  }

  mutating func truncate(_ name: String, to byteCount: Int) throws(DiskError) {
    let id = try fileID(of: name)
    files[id]?.resize(to: byteCount)
    files[id]?.sync()
  }

  // MARK: Directory entries

  func fileID(of name: String) throws(DiskError) -> Int {
    guard let id = current[name] else {
      throw DiskError(operation: "open", file: name, reason: .notFound, code: 0)
    }
    return id
  }

  private mutating func open(_ name: String) -> Int {
    if let id = current[name] { return id }
    let id = nextFileID
    nextFileID += 1
    files[id] = SimulatedFile()
    change(.link(name, id))
    return id
  }

  private mutating func change(_ change: NameChange) {
    Self.apply(change, to: &current)
    unsynced.append(change)
  }

  private static func apply(_ change: NameChange, to names: inout [String: Int]) {
    switch change {
    case .link(let name, let id): names[name] = id
    case .rename(let name, let newName):
      if let id = names.removeValue(forKey: name) { names[newName] = id }
    case .remove(let name): names[name] = nil
    }
  }

  /// Removes files that have neither a current nor a durable directory entry.
  private mutating func removeUnlinkedFiles() {
    let linkedIDs = Set(current.values).union(durable.values)
    if files.count > linkedIDs.count { files = files.filter { linkedIDs.contains($0.key) } }
  }

  private func checkCapacity(_ byteCount: Int, for name: String, capacity: Int?) throws(DiskError) {
    guard let capacity else { return }
    let currentSize = current[name].flatMap { files[$0]?.current.count } ?? 0
    guard self.byteCount - currentSize + max(currentSize, byteCount) <= capacity else {
      throw DiskError(operation: "write", file: name, reason: .noSpace, code: 0)
    }
  }
}
