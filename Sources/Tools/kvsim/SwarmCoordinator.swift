import RoostCLI
import RoostPlatform
import RoostSimulation

/// Starts a swarm's worker processes and aggregates their results.
struct SwarmCoordinator {
  /// The number of seeds after which a swarm gives up on the missing coverage marks.
  ///
  /// About one seed in 200 reaches the rarest mark, so this many don't miss it by chance.
  static let coverageSeedCount = 5000

  private var job: SwarmJob
  private let jobs: Int
  /// A seed above all those that have been started.
  private var nextSeed: UInt64
  private var seedCount = 0
  private var virtualTime: UInt64 = 0
  private var callCount = 0
  private var undecidedKeyCount = 0
  private var faults: [String: Int] = [:]
  private var marks: [String: Int] = [:]
  private var failureCount = 0
  private var nextReportTime = 10.0

  init(_ job: SwarmJob, jobs: Int) {
    self.job = job
    self.jobs = jobs
    nextSeed = job.firstSeed
  }

  /// A worker process and the seed that it is currently running.
  private struct Child {
    let output: ShellOutput
    let workerIndex: Int
    var seed = ""
  }

  mutating func run() -> Int32 {
    let startTime = HostEnvironment.elapsedSeconds
    superviseWorkers(since: startTime)
    while lacksCoverage, failureCount == 0, job.seedLimit == .max,
      (1..<Self.coverageSeedCount).contains(seedCount)
    {
      Process.printError("not covered yet: " + missedMarks.joined(separator: ", "))
      job.deadline = HostEnvironment.elapsedSeconds + 60
      superviseWorkers(since: startTime)
    }
    printSummary(since: startTime)
    return failureCount > 0 || lacksCoverage ? 1 : 0
  }

  private var lacksCoverage: Bool { job.requiresCoverage && !missedMarks.isEmpty }

  private var allMarks: [String] {
    CoverageMark.allCases.map(\.rawValue)
      + (job.requiresCoverage ? SimulatedLimit.all.map(\.mark) : [])
  }

  private var missedMarks: [String] { allMarks.filter { marks[$0] == nil } }

  private mutating func superviseWorkers(since startTime: Double) {
    var children = (0..<jobs).compactMap { startWorker($0, from: nextSeed, limit: job.seedLimit) }
    while !children.isEmpty {
      for index in children.indices.reversed() {
        guard let line = children[index].output.readLine() else {
          let child = children.remove(at: index)
          if let next = handleExit(child) { children.append(next) }
          continue
        }
        handleLine(line, &children[index])
      }
      reportProgress(since: startTime)
      if failureCount > 0, !job.continuesAfterFailure { break }
    }
    for child in children { reap(child) }
  }

  private func startWorker(_ workerIndex: Int, from firstSeed: UInt64, limit: Int) -> Child? {
    let minutes = max(0, Int((job.deadline - HostEnvironment.elapsedSeconds) / 60 + 0.5))
    var command = "exec \(HostEnvironment.command) swarm"
    command += " --part \(workerIndex) --jobs \(jobs) --from \(firstSeed)"
    command += " --minutes \(max(minutes, 1)) --seconds \(job.seconds)"
    if limit < Int.max { command += " --seeds \((limit + jobs - 1) / jobs)" }
    if job.continuesAfterFailure { command += " --keep-going" }
    let limits = SimulatedLimit.all.filter { missedMarks.contains($0.mark) }.map(\.name)
    if !limits.isEmpty { command += " --limits '\(limits.joined(separator: ","))'" }
    if let bug = job.bug { command += " --bug \(bug)" }
    return ShellOutput(of: command).map { Child(output: $0, workerIndex: workerIndex) }
  }

  private mutating func handleLine(_ line: String, _ child: inout Child) {
    let fields = line.split(separator: "\t").map(String.init)
    switch fields.first {
    case "seed" where fields.count > 1:
      child.seed = fields[1]
      if let seed = UInt64(child.seed) { nextSeed = max(nextSeed, seed + 1) }
    case "done": handleDone(fields)
    case "found" where fields.count > 2:
      recordFailure(of: child, "\(fields[1]): \(fields[2])")
    default: break
    }
  }

  private mutating func handleDone(_ fields: [String]) {
    guard fields.count > 3 else { return }
    seedCount += 1
    virtualTime += UInt64(fields[1]) ?? 0
    callCount += Int(fields[2]) ?? 0
    undecidedKeyCount += Int(fields[3]) ?? 0
    for field in fields.dropFirst(4) {
      let parts = field.split(separator: "=").map(String.init)
      guard parts.count == 3, let count = Int(parts[2]) else { continue }
      if parts[0] == "fault" {
        faults[parts[1], default: 0] += count
      } else {
        marks[parts[1], default: 0] += count
      }
    }
  }

  private mutating func recordFailure(of child: Child, _ text: String) {
    failureCount += 1
    let options = "--seconds \(job.seconds)" + (job.bug.map { " --bug \($0)" } ?? "")
    print("seed \(child.seed) FOUND \(text)")
    print("  replay with: kvsim run --seed \(child.seed) \(options)")
    HostEnvironment.flush()
  }

  /// Waits for a worker to exit, ignoring its remaining output.
  private func reap(_ child: Child) { _ = child.output.waitForExit() }

  /// Reaps a worker and checks whether it crashed.
  ///
  /// After a crash, this method records the seed and, if the swarm should continue, returns a
  /// replacement worker. The replacement resumes after the seed that crashed.
  private mutating func handleExit(_ child: Child) -> Child? {
    let status = child.output.waitForExit()
    guard status & 0x7F != 0 || status >> 8 > 1, let seed = UInt64(child.seed) else { return nil }
    recordFailure(of: child, "crash: worker terminated with wait status \(status)")
    guard job.continuesAfterFailure, HostEnvironment.elapsedSeconds < job.deadline else {
      return nil
    }
    return startWorker(
      child.workerIndex,
      from: seed + UInt64(jobs) - UInt64(child.workerIndex),
      limit: .max
    )
  }

  private mutating func reportProgress(since startTime: Double) {
    guard HostEnvironment.elapsedSeconds - startTime > nextReportTime else { return }
    nextReportTime += 30
    let seconds = max(HostEnvironment.elapsedSeconds - startTime, 0.001)
    let faultCount = faults.values.reduce(0, +)
    Process.printError(
      "\(seedCount) seeds, \(formatDecimal(Double(seedCount) / seconds)) seeds/s, "
        + "\(virtualHours) virtual hours, \(faultCount) faults of \(faults.count) kinds, "
        + "coverage \(allMarks.count - missedMarks.count)/\(allMarks.count), "
        + "\(failureCount) failures"
    )
  }

  private var virtualHours: String { formatDecimal(Double(virtualTime) / 3.6e12) }

  private func printSummary(since startTime: Double) {
    let seconds = max(HostEnvironment.elapsedSeconds - startTime, 0.001)
    let rate = Double(virtualTime) / 1e9 / seconds
    print(
      "\(seedCount) seeds from \(job.firstSeed), \(virtualHours) virtual hours, \(callCount) calls"
    )
    print(
      "\(formatDecimal(Double(seedCount) / seconds)) seeds/s, \(formatDecimal(rate))x real time"
    )
    print("failures \(failureCount), undecided keys \(undecidedKeyCount)")
    print(
      "faults: "
        + faults.sorted { $0.key < $1.key }.map { "\($0.key) \($0.value)" }.joined(separator: ", ")
    )
    print(
      "covered: "
        + allMarks.filter { marks[$0] != nil }.map { "\($0) \(marks[$0] ?? 0)" }.joined(
          separator: ", "
        )
    )
    print("not covered: " + missedMarks.joined(separator: ", "))
  }
}
