import RoostJournal
import RoostSimulation

/// A disk that records every change to its files, and lets a script delay jobs and fail operations.
///
/// File names are recorded without leading zeros, so the first segment is `1.log`.
final class TracingDisk: Disk {
  /// The stored files, which a script can change without leaving a trace.
  let files = SimulatedDisk()
  var trace: [String] = []
  /// The prefixes of the type names of the jobs that must not run, or `log` for log writes.
  var heldJobs: [String] = []
  /// The error for the next operation or read whose description starts with `prefix`.
  var fault: (prefix: String, reason: DiskError.Reason, code: Int32)?
  /// The number of matching operations that succeed before `fault` is injected.
  var faultDelay = 0
  /// The number of matching operations that `fault` is injected into.
  var faultCount = 1
  /// The size and free space to report instead of those of `files`.
  var reportedSpace: DiskSpace?
  private var jobs: [(name: String, run: (TracingDisk) -> DiskCompletion)] = []
  private var completions: [DiskCompletion] = []

  static func shortened(_ text: String) -> String {
    var result: [UInt8] = []
    var rest = Array(text.utf8)[...]
    let isDigit = { (byte: UInt8) in (48...57).contains(byte) || (97...102).contains(byte) }
    while let first = rest.first {
      let number = rest.prefix(while: isDigit)
      result += number.count == 16 ? number.drop { $0 == 48 } : number.isEmpty ? [first] : number
      rest = rest.dropFirst(max(1, number.count))
    }
    return String(decoding: result, as: UTF8.self)
  }

  /// Runs the oldest job that isn't held, and returns whether there was one.
  func runNextJob() -> Bool {
    let index = jobs.firstIndex { job in !heldJobs.contains { job.name.hasPrefix($0) } }
    guard let index else { return false }
    completions.append(jobs.remove(at: index).run(self))
    return true
  }

  func endProcess() {
    jobs = []
    completions = []
    heldJobs = []
  }

  func submit(_ work: any DiskWork, id: UInt64) {
    let name = "\(type(of: work))"
    jobs.append((name, { $0.run(work, named: name, id: id) }))
  }

  private func run(_ work: any DiskWork, named name: String, id: UInt64) -> DiskCompletion {
    var work = work
    let start = trace.count
    defer {
      let operations = trace[start...].isEmpty ? "" : ": " + trace[start...].joined(separator: ", ")
      trace[start...] = [name + (work.isLongRunning ? " (slow)" : "") + operations]
    }
    do throws(DiskError) {
      while let operation = work.next(reading: self) { try perform(operation) }
    } catch {
      return DiskCompletion(id: id, error: error)
    }
    work.releaseResources()
    return DiskCompletion(id: id, work: work, error: nil)
  }

  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    let description = "log \(name) \(offset)+\(buffer.withSpan { $0.count })"
    let run = { (disk: TracingDisk) -> DiskCompletion in
      do throws(DiskError) {
        try disk.record(description)
      } catch {
        return DiskCompletion(id: id, error: error)
      }
      disk.files.write(buffer, to: name, at: offset, id: id)
      disk.files.finish()
      return disk.files.takeCompletions()[0]
    }
    jobs.append((description, run))
  }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    switch operation {
    case .fill(let name, let byteCount): try record("fill \(name) \(byteCount)")
    case .allocate(let name, let byteCount): try record("allocate \(name) \(byteCount)")
    case .write(let name, let offset, let bytes):
      try record("write \(name) \(offset)+\(bytes.count)")
    case .sync(let name): try record("sync \(name)")
    case .rename(let name, let newName): try record("rename \(name) \(newName)")
    case .remove(let name): try record("remove \(name)")
    case .syncDirectory: try record("sync .")
    case .verify(let name, _, _, _): try record("verify \(name)")
    case .pause: break
    }
    try files.perform(operation)
  }

  private func record(_ description: String) throws(DiskError) {
    trace.append(description)
    try injectFault(description)
  }

  private func injectFault(_ description: String) throws(DiskError) {
    guard let fault, Self.shortened(description).hasPrefix(fault.prefix) else { return }
    guard faultDelay == 0 else {
      faultDelay -= 1
      return
    }
    faultCount -= 1
    if faultCount <= 0 { self.fault = nil }
    trace.append("FAILS")
    throw DiskError(operation: "do", file: description, reason: fault.reason, code: fault.code)
  }

  func takeCompletions() -> [DiskCompletion] {
    defer { completions = [] }
    return completions
  }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try injectFault("read \(name) \(offset)")
    return try files.read(name, at: offset, byteCount: byteCount)
  }

  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    if !names.isEmpty { try record("await \(names.joined(separator: " "))") }
  }

  func list() throws(DiskError) -> [String] { try files.list().filter { !$0.contains("/") } }
  func byteCount(of name: String) throws(DiskError) -> Int { try files.byteCount(of: name) }
  func identity(of name: String) throws(DiskError) -> FileIdentity { try files.identity(of: name) }
  func space() -> DiskSpace? { reportedSpace ?? files.space() }
}
