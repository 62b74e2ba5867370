import Glibc

/// The throughput and resource usage of a measurement period.
struct Measurement {
  private let processes: [Int32]
  private let meter = Meter()
  private let initialUsage: ServerMeter
  private let initialSuccessCount: UInt64
  private let initialErrorCount: UInt64

  private(set) var seconds = 0.0
  private var clientSeconds = 0.0
  private(set) var serverSeconds = 0.0
  private var residentBytes = 0
  private(set) var operations: UInt64 = 0
  private var errors: UInt64 = 0
  /// The number of open-loop requests that were due but never issued.
  var backlog: UInt64?

  init(_ options: LoadOptions, _ statistics: LoadStatistics) {
    processes = options.processes
    initialUsage = ServerMeter(options.processes)
    initialSuccessCount = statistics.successCount
    initialErrorCount = statistics.errors
  }

  mutating func end(_ statistics: LoadStatistics) {
    seconds = meter.wallSeconds
    clientSeconds = meter.cpuSeconds
    let finalUsage = ServerMeter(processes)
    serverSeconds = finalUsage.seconds - initialUsage.seconds
    residentBytes = finalUsage.residentBytes
    operations = statistics.successCount - initialSuccessCount
    errors = statistics.errors - initialErrorCount
  }

  /// Returns the result fields common to all workloads.
  func report(_ options: LoadOptions, _ statistics: LoadStatistics) -> JSONLine {
    var line = JSONLine(options)
    line.add("clients", options.clients)
    line.add("connections", options.connections)
    line.add("key_bytes", options.keyBytes)
    line.add("value_bytes", options.valueBytes)
    line.add("keys", options.keys)
    if let rate = options.rate { line.add("rate", rate, digits: 0) }
    line.add("seconds", seconds, digits: 2)
    line.add("operations", operations)
    line.add("per_second", Double(operations) / seconds, digits: 1)
    line.add("errors", errors)
    if errors > 0 { line.add("last_error", statistics.lastError) }
    if let backlog { line.add("backlog", backlog) }
    line.add("", statistics.latencies)
    if statistics.handovers.count > 0 { line.add("handover_", statistics.handovers) }
    let operationCount = Double(max(operations, 1))
    if !processes.isEmpty {
      line.add("server_cpu_s", serverSeconds, digits: 2)
      line.add("server_cpu_s_per_100k", serverSeconds / operationCount * 1e5, digits: 3)
      line.add("server_cores", serverSeconds / seconds, digits: 2)
      line.add("server_rss_mb", Double(residentBytes) / 1_048_576, digits: 1)
    }
    line.add("client_cpu_us_per_op", clientSeconds / operationCount * 1e6, digits: 3)
    line.add("client_cores", clientSeconds / seconds, digits: 2)
    return line
  }
}
