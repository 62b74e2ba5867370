/// The version of the state machine that encoded the command or snapshot part being decoded.
public enum WriterVersion {
  @TaskLocal private static var value: Int?

  /// The writer's ``StateMachine/version``, or `nil` if no command or part is being decoded.
  ///
  /// Read this in ``StorableOrNil/init(decoding:)``. A `Codable` type can use
  /// `decoder.writerVersion`. During a rolling upgrade, the writer may be newer than the reader.
  public static var current: Int? { value }

  /// Calls a closure that decodes data written by the given version, for example in a test.
  ///
  /// - Parameters:
  ///   - version: The value of ``current`` while `body` runs.
  ///   - body: The closure to call.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`.
  public static func with<Result, Failure: Error>(
    _ version: Int,
    _ body: () throws(Failure) -> Result
  ) throws(Failure) -> Result {
    try $value.withValue(version) { Swift.Result(catching: body) }.get()
  }
}

extension Decoder {
  /// The ``StateMachine/version`` that encoded the command or snapshot part being decoded, or `nil`
  /// for any other value.
  public var writerVersion: Int? { WriterVersion.current }
}
