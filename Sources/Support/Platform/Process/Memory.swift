import RoostCSystem

/// How this process gets its memory from the system.
package enum Memory {
  /// Keeps memory that was freed instead of handing it back, and takes it from one place for all threads.
  ///
  /// A busy node frees as many bytes as it takes, in pieces of a few hundred kilobytes. By default each of these is mapped anew,
  /// and the kernel clears every page of it again: seen to cost a third of a leader's time. For a process that is a node alone;
  /// one that embeds a node decides for itself.
  ///
  /// State is read and written at random places. With large pages the processor finds each of them sooner: seen to save a tenth of a
  /// put, and a fifth of the time to load a snapshot.
  package static func retainFreedMemory() {
    roost_keep_memory(
      ResourceUsage.countsAddresses ? 0 : Int(clamping: ResourceUsage.memoryByteLimit / 2)
    )
  }

  /// Hands back to the system what was freed and kept, after much of it was.
  package static func releaseFreeMemory() { roost_return_memory() }
}
