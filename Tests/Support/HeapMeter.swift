import RoostLibc

/// Measures how much the process's heap has grown, according to the C allocator.
///
/// The figure covers all threads, so measure in the child process of an exit test, where no other
/// test runs, and give the test the trait `.requires(.heapMeter)`. Run the code once before
/// measuring it, because the first run also allocates type metadata and global tables.
package struct HeapMeter {
  /// The type of `mallinfo2`, which Swift doesn't import.
  ///
  /// Its result is ten words, which are returned in the caller's memory. `rusage` stands in for it
  /// as a larger C struct that also consists of words.
  private typealias Statistics = @convention(c) () -> rusage

  // SAFETY: The handle is that of the program, and the function is called as described above.
  private static let statistics = unsafe dlsym(dlopen(nil, RTLD_NOW), "mallinfo2").map {
    unsafe unsafeBitCast($0, to: Statistics.self)
  }

  private let initialByteCount = Self.allocatedByteCount

  package init() {}

  /// The bytes allocated since the meter was created, with their headers, less the bytes freed.
  package var growth: Int { Self.allocatedByteCount - initialByteCount }

  /// Whether the process uses glibc's allocator, which a sanitizer replaces.
  fileprivate static var isAvailable: Bool {
    // SAFETY: The handle is that of the program, and the symbol isn't called.
    let isSanitized = unsafe dlsym(dlopen(nil, RTLD_NOW), "__sanitizer_get_heap_size") != nil
    return !isSanitized && allocatedByteCount > 0
  }

  private static var allocatedByteCount: Int {
    guard let statistics else { return 0 }
    fillThreadCache()
    // SAFETY: Words 4 and 7 are `hblkhd` and `uordblks`: the mapped blocks, and all others in use.
    return unsafe withUnsafeBytes(of: statistics()) {
      unsafe $0.load(fromByteOffset: 32, as: Int.self) + $0.load(fromByteOffset: 56, as: Int.self)
    }
  }

  /// Fills the thread's cache of small free blocks, which count as used, to keep its size constant.
  private static func fillThreadCache() {
    func cycle(_ count: Int, byteCount: Int) {
      // SAFETY: Each block is freed once and never accessed.
      let block = unsafe malloc(byteCount)
      if count > 1 { cycle(count - 1, byteCount: byteCount) }
      unsafe free(block)
    }
    for byteCount in stride(from: 24, through: 1032, by: 16) { cycle(16, byteCount: byteCount) }
  }
}

extension Capability {
  package static let heapMeter = Capability(
    "glibc's allocator, without a sanitizer",
    isAvailable: HeapMeter.isAvailable
  )
}
