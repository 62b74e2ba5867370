import RoostCSystem

/// Process-wide memory allocator tuning.
package enum Memory {
  /// Configures the allocator to retain freed memory, use a single arena, and request huge pages.
  ///
  /// A busy node constantly allocates and frees buffers of a few hundred kilobytes. By default,
  /// each buffer is a new mapping that the kernel must zero. In measurements, this overhead took a
  /// third of a leader's time. Huge pages speed up random access to the state, saving 10% of the
  /// time per put and 20% of the time to load a snapshot.
  ///
  /// Call this only in a dedicated server process. Applications that embed a node manage their own
  /// allocator settings.
  package static func retainFreedMemory() {
    roost_retain_freed_memory(
      ResourceUsage.isOvercommitDisabled ? 0 : Int(clamping: ResourceUsage.memoryByteLimit / 2)
    )
  }

  /// Returns unused heap memory to the operating system, which is useful after a large
  /// deallocation.
  package static func releaseFreeMemory() { roost_release_free_memory() }

  /// Pauses or resumes the use of huge pages, if ``retainFreedMemory()`` requested them.
  ///
  /// The kernel assembles huge pages in the background, which refills memory that was released.
  package static func setHugePagesPaused(_ isPaused: Bool) {
    roost_pause_huge_pages(isPaused ? 1 : 0)
  }
}
