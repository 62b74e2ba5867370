import RoostLibc

/// Inexpensive queries for the current process's resource usage and limits.
package enum ResourceUsage {
  /// The total CPU time used by all threads, in nanoseconds.
  package static var cpuNanoseconds: UInt64 { nanoseconds(of: CLOCK_PROCESS_CPUTIME_ID) }

  /// The CPU time used by the calling thread, in nanoseconds.
  package static var threadCPUNanoseconds: UInt64 { nanoseconds(of: CLOCK_THREAD_CPUTIME_ID) }

  private static func nanoseconds(of clock: clockid_t) -> UInt64 {
    var time = timespec()
    // SAFETY: `clock_gettime` writes only to `time`.
    guard unsafe clock_gettime(clock, &time) == 0 else { return 0 }
    return UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec)
  }

  /// The resident set size in bytes, or `nil` if it's unavailable.
  package static var residentByteCount: UInt64? { residentMemory?.total }

  /// The resident memory that isn't backed by a file, or `nil` if it's unavailable.
  ///
  /// The kernel can't reclaim this memory without swapping.
  package static var anonymousByteCount: UInt64? { residentMemory.map { $0.total - $0.fileBacked } }

  private static var residentMemory: (total: UInt64, fileBacked: UInt64)? {
    guard let statistics = text(of: "/proc/self/statm") else { return nil }
    // The second and third fields are the numbers of resident and file-backed pages.
    let fields = statistics.split(separator: " ")
    guard fields.count > 2, let pages = UInt64(fields[1]), let filePages = UInt64(fields[2]) else {
      return nil
    }
    let pageSize = UInt64(sysconf(Int32(_SC_PAGESIZE)))
    return (pages * pageSize, min(filePages, pages) * pageSize)
  }

  /// The smallest of the physical memory, the cgroup memory limit, and `ulimit -m`.
  package static var memoryByteLimit: UInt64 {
    let pages = sysconf(Int32(_SC_PHYS_PAGES))
    let physicalMemory = UInt64(max(pages, 0)) * UInt64(sysconf(Int32(_SC_PAGESIZE)))
    return min(physicalMemory, cgroupMemoryLimit ?? .max, residentSetLimit ?? .max)
  }

  /// The soft limit on the resident set, which Linux doesn't enforce, or `nil` if there is none.
  private static var residentSetLimit: UInt64? {
    let line = text(of: "/proc/self/limits")?.split(separator: "\n")
      .first { $0.hasPrefix("Max resident set") }
    return line?.split(separator: " ").dropFirst(3).first.flatMap { UInt64($0) }
  }

  /// The lowest memory limit of the process's cgroup and its ancestors.
  ///
  /// The value is `UInt64.max` if no limit is set, or `nil` if the process has no memory cgroup.
  private static var cgroupMemoryLimit: UInt64? {
    var limit: UInt64?
    for line in text(of: "/proc/self/cgroup")?.split(separator: "\n") ?? [] {
      let fields = line.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
      guard fields.count == 3 else { continue }
      // cgroup v2 has a unified hierarchy, while v1 has a separate one for memory.
      let isCgroupV1 = fields[1].split(separator: ",").contains("memory")
      guard isCgroupV1 || fields[1].isEmpty else { continue }
      let (mountPoint, file) =
        isCgroupV1
        ? ("/sys/fs/cgroup/memory", "memory.limit_in_bytes") : ("/sys/fs/cgroup", "memory.max")
      var path = fields[2]
      while true {
        let groupLimit = text(of: "\(mountPoint)\(path)/\(file)").flatMap {
          UInt64($0.prefix { $0 != "\n" })
        }
        limit = min(limit ?? .max, groupLimit ?? .max)
        guard let slash = path.lastIndex(of: "/") else { break }
        path = path[..<slash]
      }
    }
    return limit
  }

  /// Whether strict overcommit accounting is enabled, which counts untouched pages as used.
  static var isOvercommitDisabled: Bool {
    text(of: "/proc/sys/vm/overcommit_memory")?.hasPrefix("2") == true
  }

  private static func text(of file: String) -> String? {
    (try? File.contents(of: file, limit: 4096)).map { String(decoding: $0, as: UTF8.self) }
  }

  /// The number of open file descriptors, or `nil` if it's unavailable.
  ///
  /// Linux versions before 6.2 don't expose the count without listing every descriptor.
  package static var openFileCount: UInt64? {
    var status = stat()
    // SAFETY: `stat` writes only to `status`.
    guard unsafe stat("/proc/self/fd", &status) == 0, status.st_size > 0 else { return nil }
    return UInt64(status.st_size)
  }

  /// Returns the bytes available to unprivileged users on the file system that contains `path`.
  package static func freeByteCount(at path: String) -> UInt64? {
    var status = statvfs()
    // SAFETY: `statvfs` writes only to `status`.
    guard unsafe statvfs(path, &status) == 0 else { return nil }
    return UInt64(status.f_bavail) * UInt64(status.f_frsize)
  }
}
