package import RoostBase
import RoostRaft

// Background verification of the files that the node depends on.
//
// Checks run concurrently with the jobs that recycle, repack, and replace files. To avoid false
// alarms, a result counts only if the file is still needed when the result arrives, and no job has
// rewritten it since the check started.

extension Journal {
  /// The number of bytes that the scrubber has read since the journal was opened.
  package var scrubbedByteCount: UInt64 { scrubber.byteCount }

  /// Starts the background checks that are due.
  ///
  /// Call this method at least ten times per second. ``poll()`` reports the findings.
  package func scrub(now: Instant) {
    guard failure == nil else { return }
    if scrubber.filesBeingStatted == nil, now >= scrubber.nextStatTime {
      scrubber.nextStatTime = now.advanced(by: Scrubber.statInterval)
      let files = checkableFiles
      scrubber.filesBeingStatted = Set(files)
      disk.submit(StatFilesJob(files), id: backgroundJobs.start(.stat))
    }
    scrubber.addCredit(rate: settings.scrubRate, now: now)
    guard scrubber.verification == nil, scrubber.availableByteCount(rate: settings.scrubRate) != nil
    else { return }
    if scrubber.queue.isEmpty, now >= scrubber.nextPassTime {
      scrubber.nextPassTime = now.advanced(by: settings.scrubInterval)
      scrubber.queue = checkableFiles.compactMap { VerifyFileJob($0, of: self) }
    }
    startNextVerification()
  }

  /// Synchronously checks for removed, truncated, and replaced files, for use before a shutdown.
  package func checkFiles() {
    guard failure == nil else { return }
    var job = StatFilesJob(checkableFiles)
    _ = job.next(reading: disk)
    handleStatuses(of: job, for: Set(job.files))
  }

  /// Verifies the segment that holds an entry ahead of the other files, after a failed read.
  ///
  /// The read alone doesn't prove damage, because it may have raced with recycling or repacking.
  func verifySegment(containing index: LogIndex) {
    guard let segment = segments.last(where: { $0.previousIndex < index }),
      var job = VerifyFileJob(.segment(segment.number), of: self),
      !scrubber.queue.contains(where: { $0.isUrgent && $0.file == job.file })
    else { return }
    job.isUrgent = true
    scrubber.prioritize(job)
  }

  /// Records damage to a file, unless the journal no longer needs it or is rewriting it.
  func recordDamage(_ corruption: Corruption?, to file: JournalFile) {
    guard let corruption, isCheckable(file) else { return }
    scrubber.markDamaged(file, corruption)
  }

  private func startNextVerification() {
    guard failure == nil, let byteLimit = scrubber.availableByteCount(rate: settings.scrubRate)
    else { return }
    while !scrubber.queue.isEmpty {
      var job = scrubber.queue.removeFirst()
      guard isCheckable(job.file), !scrubber.isDamaged(job.file) else { continue }
      job.byteLimit = byteLimit
      job.byteCount = 0
      scrubber.verification = (job.file, isStale: false)
      return disk.submit(job, id: backgroundJobs.start(.verify))
    }
  }

  func didVerify(_ completion: DiskCompletion) {
    // Start the next job now. With only one job per call to `scrub`, a series of small files would
    // be read far more slowly than `scrubRate` allows.
    defer { startNextVerification() }
    let verification = scrubber.verification.take()
    guard let job = completion.work as? VerifyFileJob else { return }
    scrubber.didRead(job.byteCount)
    guard verification?.isStale == false else { return }
    guard job.isFinished else { return scrubber.prioritize(job) }
    // Writes may have reached the sector since the job was created, in which case the read either
    // raced with a write or found damage that no longer exists.
    if job.isCorruptionInUnusedSpace, case .segment(let number) = job.file,
      number != active.number || job.corruption?.offset ?? 0 < active.offset
    {
      return
    }
    recordDamage(job.corruption, to: job.file)
  }

  func didStat(_ completion: DiskCompletion) {
    guard let files = scrubber.filesBeingStatted.take(), let job = completion.work as? StatFilesJob
    else { return }
    handleStatuses(of: job, for: files)
  }

  private func handleStatuses(of job: StatFilesJob, for validFiles: Set<JournalFile>) {
    for (file, result) in zip(job.files, job.results)
    where validFiles.contains(file) && isCheckable(file) {
      switch result {
      case .success(let status): recordDamage(compare(status, of: file), to: file)
      case .failure(let error): recordDamage(Corruption(reading: file.name, error), to: file)
      }
    }
    scrubber.knownStatuses = scrubber.knownStatuses.filter { isNeeded($0.key) }
    let firstSegment = segments.first?.number ?? 0
    scrubber.lastGroups = scrubber.lastGroups.filter { $0.key >= firstSegment }
    rewriteDamagedMetadata()
  }

  /// Returns the damage if a file's size or identity has changed.
  private func compare(_ status: FileStatus, of file: JournalFile) -> Corruption? {
    let known = scrubber.knownStatuses[file] ?? status
    scrubber.knownStatuses[file] = known
    let isSameFile = known.identity.flatMap { status.identity?.isSameFile(as: $0) } ?? true
    if !isSameFile || status.missesWrites {
      return Corruption(file: file.name, offset: 0, reason: "the file was replaced")
    }
    let expected = expectedByteCount(of: file) ?? known.byteCount
    return Corruption(file: file.name, byteCount: status.byteCount, expected: expected)
  }
}
