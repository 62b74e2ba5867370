import RoostLibc

/// What this process uses of its machine, as the kernel tells it at once.
package enum ResourceUsage {
  /// Processor time of all threads since the start, nanoseconds.
  package static var processorNanoseconds: UInt64 {
    var time = timespec()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &time) == 0 else { return 0 }
    return UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec)
  }

  /// Bytes of memory that this process has in use; nil if the kernel does not tell.
  package static var residentByteCount: UInt64? {
    let file = unsafe open("/proc/self/statm", O_RDONLY | O_CLOEXEC)
    guard file >= 0 else { return nil }
    defer { close(file) }
    var bytes = [UInt8](repeating: 0, count: 128)
    // SAFETY: the call fills at most the buffer.
    let count = unsafe bytes.withUnsafeMutableBytes { unsafe read(file, $0.baseAddress, $0.count) }
    guard count > 0 else { return nil }
    // The second word is the number of resident pages.
    let words = String(decoding: bytes[..<count], as: UTF8.self).split(separator: " ")
    guard words.count > 1, let pages = UInt64(words[1]) else { return nil }
    return pages * UInt64(sysconf(Int32(_SC_PAGESIZE)))
  }

  /// Bytes of memory that this process may use: the machine's, or fewer if its control group has a limit.
  package static var memoryByteLimit: UInt64 {
    let pages = sysconf(Int32(_SC_PHYS_PAGES))
    let machine = UInt64(max(pages, 0)) * UInt64(sysconf(Int32(_SC_PAGESIZE)))
    return min(machine, controlGroupLimit ?? .max)
  }

  /// The least limit of the process' control group and those around it; nil if there is none.
  private static var controlGroupLimit: UInt64? {
    var limit: UInt64?
    for line in text(of: "/proc/self/cgroup")?.split(separator: "\n") ?? [] {
      let fields = line.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
      guard fields.count == 3 else { continue }
      // Version 2 has one group for everything, version 1 one for memory.
      let isFirstVersion = fields[1].split(separator: ",").contains("memory")
      guard isFirstVersion || fields[1].isEmpty else { continue }
      let (folder, file) =
        isFirstVersion
        ? ("/sys/fs/cgroup/memory", "memory.limit_in_bytes") : ("/sys/fs/cgroup", "memory.max")
      var path = fields[2]
      while true {
        let own = text(of: "\(folder)\(path)/\(file)").flatMap { UInt64($0.prefix { $0 != "\n" }) }
        limit = min(limit ?? .max, own ?? .max)
        guard let slash = path.lastIndex(of: "/") else { break }
        path = path[..<slash]
      }
    }
    return limit
  }

  /// Whether the system counts addresses that nobody has written to as memory in use.
  static var countsAddresses: Bool {
    text(of: "/proc/sys/vm/overcommit_memory")?.hasPrefix("2") == true
  }

  private static func text(of file: String) -> String? {
    (try? File.contents(of: file, limit: 4096)).map { String(decoding: $0, as: UTF8.self) }
  }

  /// How many files and sockets are open; nil from kernels before 6.2, which do not tell it without a list of all.
  package static var openFileCount: UInt64? {
    var status = stat()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe stat("/proc/self/fd", &status) == 0, status.st_size > 0 else { return nil }
    return UInt64(status.st_size)
  }

  /// Bytes that this user may still write to the file system of `path`.
  package static func freeByteCount(at path: String) -> UInt64? {
    var status = statvfs()
    // SAFETY: the call fills the struct that it is given.
    guard unsafe statvfs(path, &status) == 0 else { return nil }
    return UInt64(status.f_bavail) * UInt64(status.f_frsize)
  }
}
