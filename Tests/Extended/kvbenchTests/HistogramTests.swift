import Testing

@testable import kvbench

/// Checks that histogram percentiles are accurate to within one bucket.
@Suite struct HistogramTests {
  @Test func recordsSmallValuesExactly() {
    var histogram = Histogram()
    for value in UInt64(1)...100 { histogram.add(value) }
    #expect(histogram.percentile(0.5) == 50)
    #expect(histogram.percentile(0.99) == 99)
    #expect(histogram.percentile(1) == 100)
    #expect(histogram.maximum == 100)
    #expect(histogram.count == 100)
  }

  @Test func emptyHistogramReturnsZero() {
    #expect(Histogram().percentile(0.99) == 0)
  }

  @Test func relativeErrorIsAtMostHalfPercent() {
    var value: UInt64 = 1
    while value < 1 << 62 {
      for offset in [0, value / 3, value - 1] {
        var histogram = Histogram()
        histogram.add(value + offset)
        // Add a larger value so that the result isn't capped at the maximum.
        histogram.add(.max)
        let estimate = Double(histogram.percentile(0.5))
        let error = abs(estimate - Double(value + offset)) / Double(value + offset)
        #expect(error <= 0.005, "\(value + offset) was estimated as \(estimate)")
      }
      value *= 2
    }
  }

  @Test func percentilesMatchSortedSamples() {
    var state: UInt64 = 7
    var histogram = Histogram()
    var values: [UInt64] = []
    for _ in 0..<10_000 {
      state = state &* 6_364_136_223_846_793_005 &+ 1
      let value = state >> (20 + state % 30)
      values.append(value)
      histogram.add(value)
    }
    values.sort()
    for quantile in [0.001, 0.5, 0.9, 0.99, 0.999, 1] {
      let exact = Double(values[Int((quantile * 10_000).rounded(.up)) - 1])
      let estimate = Double(histogram.percentile(quantile))
      #expect(
        abs(estimate - exact) <= exact * 0.01 + 1,
        "quantile \(quantile): \(estimate) vs. \(exact)"
      )
    }
  }

  @Test func percentileIsCappedAtMaximum() {
    var histogram = Histogram()
    histogram.add(123_456_789)
    #expect(histogram.percentile(0.999) == 123_456_789)
  }
}
