import Foundation

/// Whether sweeps and soak tests run at full size, which `ROOST_FULL_TESTS=1` enables.
package let isFullTestRun = ProcessInfo.processInfo.environment["ROOST_FULL_TESTS"] == "1"

/// Returns `full` in a full test run, and `short` otherwise.
package func scaled<Value>(_ short: Value, full: Value) -> Value { isFullTestRun ? full : short }
