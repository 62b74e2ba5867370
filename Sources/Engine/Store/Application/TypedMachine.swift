package import RoostBase
package import RoostValues
package import RoostWire

/// An adapter from an application's `StateMachine` to the byte-oriented ``ReplicatedMachine``.
package struct TypedMachine<Machine: StateMachine>: ReplicatedMachine {
  package private(set) var machine = Machine()
  package let name = Array(Machine.name.utf8)
  package let observer: (any CommandObserver)?

  package init(_: Machine.Type = Machine.self, observer: (any CommandObserver)? = nil) {
    self.observer = observer
    precondition((1...65535).contains(Machine.version), "machine version must be in 1...65535")
  }

  package var version: UInt16 { UInt16(Machine.version) }

  package func version(of command: [UInt8]) throws(WireError) -> Int {
    do { return Machine.version(of: try Machine.Command(decoding: command)) } catch {
      throw .invalid("command for \(Machine.self) version \(Machine.version) (\(error))")
    }
  }

  package mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    guard let command = try? Machine.decode(command, in: context) else { return .decodingFailed }
    do throws(Machine.CommandError) {
      let response = try machine.apply(command, at: ApplyContext(context))
      return (try? Machine.responseCoding.encode(response)).map { .response($0) } ?? .encodingFailed
    } catch {
      return Self.reply(throwing: error)
    }
  }

  private static func reply(throwing error: any Error) -> MachineReply {
    guard Machine.CommandError.self is any Storable.Type, error is Machine.CommandError,
      let bytes = try? (error as? any Storable)?.encoded()
    else { return .errorMessage(Array(describe(error).utf8)) }
    return .error(bytes)
  }

  /// Describes an error in the same way on every member.
  ///
  /// The default description won't do, because it lists sets and dictionaries in hash order.
  private static func describe(_ error: any Error) -> String {
    let errorType = type(of: error)
    if errorType is any CustomStringConvertible.Type { return "\(error)" }
    if let bytes = try? (error as? any Storable)?.encoded() {
      return "\(errorType) \(String(decoding: bytes, as: UTF8.self))"
    }
    let mirror = Mirror(reflecting: error)
    guard mirror.displayStyle == .enum else { return "\(errorType)" }
    return "\(errorType).\(mirror.children.first?.label ?? "\(error)")"
  }

  package func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply {
    guard let query = try? Machine.Query(decoding: query) else { return .decodingFailed }
    do {
      let result = try machine.answer(query, at: context)
      return (try? result.encoded()).map { .response($0) } ?? .encodingFailed
    } catch {
      return Self.reply(throwing: error)
    }
  }

  package func makeParts() -> any SnapshotPartIterator { TypedPartIterator(machine: machine) }

  package mutating func restore(_ part: [UInt8]) throws(WireError) {
    let value: Machine.Part
    do { value = try Machine.Part(decoding: part) } catch {
      throw .incompatible(
        """
        \(Machine.self) version \(Machine.version) cannot decode the snapshot that version \
        \(WriterVersion.current ?? Machine.version) wrote (\(error)). Run the previous version of \
        the application, or make \(Machine.Part.self) decode that format
        """
      )
    }
    machine.restore(value)
  }
}

extension StateMachine {
  /// Returns a type-erased instance in its initial state.
  package static func makeReplicated(
    observer: (any CommandObserver)? = nil
  ) -> any ReplicatedMachine { TypedMachine<Self>(observer: observer) }

  /// Decodes a command in the format of its writer's version.
  package static func decode(_ command: [UInt8], in context: MachineContext) throws -> Command {
    try WriterVersion.with(Int(context.writerVersion)) { try Command(decoding: command) }
  }
}

/// An iterator that saves a machine lazily, so the work runs on the snapshot thread.
private struct TypedPartIterator<Machine: StateMachine>: SnapshotPartIterator {
  private var machine: Machine?
  private var parts = PartWriter<Machine.Part>()

  init(machine: Machine) { self.machine = machine }

  mutating func next() throws -> [UInt8]? {
    if let machine {
      machine.save(to: &parts)
      // Release the copy early so that writes to the original don't trigger copy-on-write.
      self.machine = nil
    }
    return try parts.takePart()?.encoded()
  }

  func verify(_ part: [UInt8]) throws {
    do {
      _ = try WriterVersion.with(Machine.version) { try Machine.Part(decoding: part) }
    } catch {
      throw ValueDecodingError("\(Machine.self) cannot decode its own snapshot part (\(error))")
    }
  }
}

extension ApplyContext {
  package init(_ context: MachineContext) {
    self.init(
      index: context.index.rawValue,
      time: .nanoseconds(Int64(clamping: context.time.rawValue)),
      version: Int(context.version)
    )
  }
}
