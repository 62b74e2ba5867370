/// A stored property that forces the compiler to pass the enclosing struct by address.
///
/// The compiler normally copies a struct before calling a nonmutating method on it. A struct that
/// contains an existential is address-only, so it isn't copied. A node's state is several
/// kilobytes, and each event loop iteration calls dozens of such methods. Without this marker, the
/// copies took 20% of simulation time.
///
/// Declare the struct's other properties with `var`. The compiler treats reading a `let` as an
/// access to the entire struct, which violates exclusivity while another property is being mutated.
package struct AddressOnlyMarker: Hashable, Sendable {
  private let existential: (any Sendable)? = nil

  package init() {}

  package static func == (left: AddressOnlyMarker, right: AddressOnlyMarker) -> Bool { true }

  package func hash(into hasher: inout Hasher) {}
}
