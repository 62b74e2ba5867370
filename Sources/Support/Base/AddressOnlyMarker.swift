/// A member of a large value that lets its methods work where the value lies.
///
/// Before the compiler calls a method that changes nothing, it copies a value of plain parts, byte by byte. A value with a part
/// whose type is open is passed by its address instead. A node is several kilobytes of plain parts, and each turn calls dozens of
/// such methods: without this member a fifth of a simulation's time went into copies.
///
/// The other members of such a value have to be `var`: the compiler takes a look at a `let` for one at the whole value, and refuses it
/// while another member is being changed.
package struct AddressOnlyMarker: Hashable, Sendable {
  private let open: (any Sendable)? = nil

  package init() {}

  package static func == (left: AddressOnlyMarker, right: AddressOnlyMarker) -> Bool { true }

  package func hash(into hasher: inout Hasher) {}
}
