// RoostRecipes: what people build from a few calls to the cluster, built once and right.
//
// Owns recipes on the public API of `Client`. Each says in its comment what it guarantees. None of them polls: who waits is told. It leaves
// the safety of each call to the cluster, and knows nothing that an application could not know.

@_exported public import RoostClient

/// Makes a change to its end, also if its caller is cancelled meanwhile: half a step would hold up others, or lose what was taken.
func withoutCancellation<Result: Sendable>(
  _ change: @escaping @Sendable () async throws -> Result
) async throws -> Result { try await Task { try await change() }.value }

extension Namespace {
  /// Runs `body`, and then removes a key that says that this client takes part, whatever came of it.
  func withKeyCleanup<Result>(
    _ key: Key,
    after body: () async throws -> Result
  ) async throws -> Result {
    let result: Result
    do { result = try await body() } catch {
      // The caller must hear of this error, whatever becomes of the key: it goes with the client at the latest.
      _ = try? await withoutCancellation { try await remove(key) }
      throw error
    }
    try await withoutCancellation { _ = try await remove(key) }
    return result
  }
}

extension Key {
  /// Returns the reserved path `_roost/KIND/NAME` under which a recipe stores its state.
  ///
  /// Slashes in the name are percent-encoded so that one recipe's path never contains another's.
  static func recipe(_ kind: Key, _ name: Key) -> Key {
    let escaped = name.bytes.flatMap { byte -> [UInt8] in
      switch byte {
      case UInt8(ascii: "/"): Array("%2F".utf8)
      case UInt8(ascii: "%"): Array("%25".utf8)
      default: [byte]
      }
    }
    return "_roost" / kind / Key(bytes: escaped)
  }

  /// A key that nobody else has.
  static func unique() -> Key { Key(String(UInt128.random(in: 0...UInt128.max), radix: 36)) }
}
