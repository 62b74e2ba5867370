/// Traps if `condition` is false, except in a production build, which doesn't evaluate it.
///
/// Unlike `assert`, this also runs in optimized builds with the `InjectedBugs` or `ExpensiveChecks`
/// trait. The condition must hold for any outside input and with any injected bug.
@inlinable @inline(__always)
package func assertInvariant(
  _ condition: @autoclosure () -> Bool,
  _ message: @autoclosure () -> String,
  file: StaticString = #fileID,
  line: UInt = #line
) {
  #if INJECTED_BUGS || EXPENSIVE_CHECKS
  // An optimized build would drop the message of a `precondition`.
  if !condition() { fatalError(message(), file: file, line: line) }
  #endif
}
