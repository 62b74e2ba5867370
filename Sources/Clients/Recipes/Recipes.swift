// RoostRecipes: common coordination primitives, such as elections, queues, and barriers.
//
// Owns the recipes built on the `RoostClient` API. Each recipe documents its guarantee.
// Single-cluster recipes wait on watches and locks instead of polling, and rely only on guarantees
// that the cluster offers to any application.

@_exported public import RoostClient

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

  /// Returns a unique key generated from 128 random bits.
  static func unique() -> Key { Key(String(UInt128.random(in: 0...UInt128.max), radix: 36)) }
}
