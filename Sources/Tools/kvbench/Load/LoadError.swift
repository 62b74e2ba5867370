/// An error that aborts a benchmark run.
struct LoadError: Error, Equatable, CustomStringConvertible {
  let description: String

  init(_ description: String) { self.description = description }
}
