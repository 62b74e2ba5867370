package import RoostBase
package import RoostValues
package import RoostWire

/// An adapter from an application's `StateMachine` to the byte-oriented ``ReplicatedMachine``.
package struct TypedMachine<Machine: StateMachine>: ReplicatedMachine {
  package private(set) var machine = Machine()

  package init(_: Machine.Type = Machine.self) {
    precondition((1...255).contains(Machine.version), "state machine version must be in 1...255")
  }

  package var version: UInt8 { UInt8(Machine.version) }

  package func version(of command: [UInt8]) throws(WireError) -> Int {
    do { return Machine.version(of: try Machine.Command(decoding: command)) } catch {
      throw .invalid("command for \(Machine.self) version \(Machine.version) (\(error))")
    }
  }

  package mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    guard let command = try? Machine.Command(decoding: command) else { return .decodingFailed }
    return Self.reply(machine.apply(command, at: ApplyContext(context)))
  }

  package func executeQuery(_ query: [UInt8]) -> MachineReply {
    guard let query = try? Machine.Query(decoding: query) else { return .decodingFailed }
    return Self.reply(machine.answer(query))
  }

  private static func reply(_ value: some Storable) -> MachineReply {
    (try? value.encoded()).map { .response($0) } ?? .encodingFailed
  }

  package func makeParts() -> any SnapshotPartIterator { TypedPartIterator(machine: machine) }

  package mutating func restore(_ part: [UInt8]) throws(WireError) {
    let value: Machine.Parts.Element
    do { value = try Machine.Parts.Element(decoding: part) } catch {
      throw .incompatible(
        """
        \(Machine.self) version \(Machine.version) cannot decode its snapshot (\(error)). Run the \
        previous version of the application, or make \(Machine.Parts.Element.self) decode that \
        format
        """
      )
    }
    machine.restore(value)
  }
}

extension StateMachine {
  /// Returns a type-erased instance in its initial state.
  package static func makeReplicated() -> any ReplicatedMachine { TypedMachine<Self>() }
}

/// An iterator that accesses a machine's `parts` lazily, so the work runs on the snapshot thread.
private struct TypedPartIterator<Machine: StateMachine>: SnapshotPartIterator {
  private var machine: Machine?
  private var iterator: Machine.Parts.Iterator?

  init(machine: Machine) { self.machine = machine }

  mutating func next() throws -> [UInt8]? {
    if let machine {
      iterator = machine.parts.makeIterator()
      // Release the copy early so that writes to the original don't trigger copy-on-write.
      self.machine = nil
    }
    return try iterator?.next()?.encoded()
  }
}

extension ApplyContext {
  init(_ context: MachineContext) {
    self.init(
      index: context.index.rawValue,
      time: .nanoseconds(Int64(clamping: context.time.rawValue)),
      version: Int(context.version)
    )
  }
}
