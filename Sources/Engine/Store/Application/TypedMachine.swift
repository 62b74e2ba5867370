package import RoostBase
package import RoostValues
package import RoostWire

/// An application's ``StateMachine`` as the cluster's state knows it: bytes in, bytes out.
package struct TypedMachine<Machine: StateMachine>: ReplicatedMachine {
  package private(set) var machine = Machine()

  package init(_: Machine.Type = Machine.self) {
    precondition((1...255).contains(Machine.version), "a state machine's version is 1 to 255")
  }

  package var version: UInt8 { UInt8(Machine.version) }

  package func version(of command: [UInt8]) throws(WireError) -> Int {
    do { return Machine.version(of: try Machine.Command(decoding: command)) } catch {
      throw .invalid("command for \(Machine.self) version \(Machine.version) (\(error))")
    }
  }

  package mutating func apply(_ command: [UInt8], at moment: MachineContext) -> MachineReply {
    guard let command = try? Machine.Command(decoding: command) else { return .unreadable }
    return Self.reply(machine.apply(command, at: ApplyContext(moment)))
  }

  package func answer(_ question: [UInt8]) -> MachineReply {
    guard let question = try? Machine.Query(decoding: question) else { return .unreadable }
    return Self.reply(machine.answer(question))
  }

  private static func reply(_ value: some Storable) -> MachineReply {
    (try? value.encoded()).map { .answered($0) } ?? .unsendable
  }

  package func makeParts() -> any MachineParts { TypedParts(machine: machine) }

  package mutating func restore(_ part: [UInt8]) throws(WireError) {
    let value: Machine.Parts.Element
    do { value = try Machine.Parts.Element(decoding: part) } catch {
      throw .incompatible(
        """
        \(Machine.self) version \(Machine.version) cannot decode its snapshot (\(error)). Run the \
        previous version of the application, or make \(Machine.Parts.Element.self) decode that format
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

/// The parts of a copy; it is asked for them only once they are wanted, which is on the thread that writes them.
private struct TypedParts<Machine: StateMachine>: MachineParts {
  private var machine: Machine?
  private var iterator: Machine.Parts.Iterator?

  init(machine: Machine) { self.machine = machine }

  mutating func next() throws -> [UInt8]? {
    if let machine {
      iterator = machine.parts.makeIterator()
      // Whoever holds the copy for longer than needed makes changes costly.
      self.machine = nil
    }
    return try iterator?.next()?.encoded()
  }
}

extension ApplyContext {
  init(_ moment: MachineContext) {
    self.init(
      index: moment.index.rawValue,
      time: .nanoseconds(Int64(clamping: moment.time.rawValue)),
      version: Int(moment.version)
    )
  }
}
