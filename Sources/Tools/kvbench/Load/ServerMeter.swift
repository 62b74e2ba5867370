import RoostPlatform
import Glibc

/// The resource usage of the server processes, read from `/proc`.
struct ServerMeter {
  /// The user and system CPU time of all threads, in seconds.
  var seconds = 0.0
  var residentBytes = 0

  init(_ processes: [Int32]) {
    for process in processes {
      seconds += Self.cpuSeconds(of: process)
      residentBytes += Self.residentBytes(of: process)
    }
  }

  private static func cpuSeconds(of process: Int32) -> Double {
    guard let text = read("/proc/\(process)/stat"), let end = text.lastIndex(of: ")") else {
      return 0
    }
    // The command name is in parentheses and may contain spaces, so split only the text after it.
    // That text starts at field 3. Fields 14 and 15 are `utime` and `stime`.
    let fields = text[text.index(after: end)...].split(separator: " ")
    guard fields.count > 12, let user = Double(fields[11]), let system = Double(fields[12]) else {
      return 0
    }
    return (user + system) / Double(sysconf(Int32(_SC_CLK_TCK)))
  }

  static func residentBytes(of process: Int32) -> Int {
    guard let text = read("/proc/\(process)/statm") else { return 0 }
    let fields = text.split(separator: " ")
    guard fields.count > 1, let pages = Int(fields[1]) else { return 0 }
    return pages * Int(sysconf(Int32(_SC_PAGESIZE)))
  }

  static func lines(_ path: String) -> [Substring] {
    read(path)?.split(separator: "\n") ?? []
  }

  private static func read(_ path: String) -> String? {
    let bytes = try? WholeFile.read(Array(path.utf8), limit: 1 << 30)
    return bytes.map { String(decoding: $0, as: UTF8.self) }
  }
}
