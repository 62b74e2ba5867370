import Foundation
import Synchronization

/// A task executor whose jobs may block without starving the cooperative thread pool.
///
/// Its threads have stacks as large as a node's, and run until the process exits.
package final class ThreadPoolExecutor: TaskExecutor {
  private let jobs = Mutex<[UnownedJob]>([])
  private let jobCount = DispatchSemaphore(value: 0)

  package init(threadCount: Int) {
    for _ in 0..<threadCount {
      let thread = Thread { self.runJobs() }
      thread.stackSize = 8 << 20
      thread.start()
    }
  }

  package func enqueue(_ job: UnownedJob) {
    jobs.withLock { $0.append(job) }
    jobCount.signal()
  }

  private func runJobs() {
    while true {
      jobCount.wait()
      let job = jobs.withLock { $0.removeFirst() }
      // SAFETY: each job is dequeued once, and this thread keeps the executor alive.
      unsafe job.runSynchronously(on: asUnownedTaskExecutor())
    }
  }
}
