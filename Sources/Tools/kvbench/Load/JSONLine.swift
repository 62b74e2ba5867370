import RoostBase

/// A single-line JSON object that keeps its fields in insertion order.
struct JSONLine: CustomStringConvertible {
  private var fields: [String] = []

  mutating func add(_ name: String, _ text: String) {
    let quoted = String(decoding: JSON.string(text).encoded(), as: UTF8.self)
    fields.append("\"\(name)\":\(quoted)")
  }

  mutating func add(_ name: String, _ number: some BinaryInteger) {
    fields.append("\"\(name)\":\(number)")
  }

  mutating func add(_ name: String, _ number: Double, digits: Int) {
    fields.append("\"\(name)\":\(number.isFinite ? number.digits(digits) : "null")")
  }

  /// Adds the histogram's percentiles and maximum, in microseconds.
  mutating func add(_ prefix: String, _ histogram: Histogram) {
    let quantiles: [(String, Double)] = [
      ("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p999", 0.999),
    ]
    for (name, quantile) in quantiles {
      add("\(prefix)\(name)_us", Double(histogram.percentile(quantile)) / 1000, digits: 1)
    }
    add("\(prefix)max_us", Double(histogram.maximum) / 1000, digits: 1)
  }

  var description: String { "{" + fields.joined(separator: ",") + "}" }
}

extension JSONLine {
  /// Creates a result that starts with the fields that identify the run.
  init(_ options: LoadOptions) {
    self.init()
    add("system", options.system.rawValue)
    add("workload", options.workload.rawValue)
    if !options.tag.isEmpty { add("tag", options.tag) }
  }
}
