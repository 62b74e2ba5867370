/// A value that is the same on every member of a cluster, because all apply the same commands in the same order.
///
///     struct Accounts: StateMachine, Codable, Storable {
///       enum Command: Codable, Storable { case deposit(Int, to: String), withdraw(Int, from: String) }
///       var balances: [String: Int] = [:]
///
///       mutating func apply(_ command: Command, at context: ApplyContext) -> Bool {
///         switch command {
///         case .deposit(let sum, let name): balances[name, default: 0] += sum
///         case .withdraw(let sum, let name):
///           guard balances[name, default: 0] >= sum else { return false }
///           balances[name, default: 0] -= sum
///         }
///         return true
///       }
///     }
///
/// The members run it by `configuration.run(Accounts.self)`, and programs use it through `Replicated<Accounts>(on: cluster)`.
///
/// **Guarantee:** An acknowledged command was applied once, on every member, and survives the loss of any minority of them. A
/// command takes effect as a whole, at one moment between call and answer.
///
/// Nothing but the machine, the command and its moment may decide what ``apply(_:at:)`` does: no clock, no dice, no file, and no
/// order of a `Dictionary` or `Set`, which is another one in every process. Members compare their answers now and then, and
/// one that differs is replaced.
public protocol StateMachine: Sendable {
  /// What changes the machine.
  associatedtype Command: Storable
  /// What a command answers; what the machine refuses is an answer like any other.
  associatedtype Response: Storable
  /// What can be asked without changing anything.
  associatedtype Query: Storable = Never
  /// What the machine says to a question.
  associatedtype QueryResult: Storable = Never
  /// What a snapshot consists of.
  associatedtype Parts: Sequence & Sendable
  where Parts.Element: Storable, Parts.Iterator: Sendable

  /// Applies a command.
  mutating func apply(_ command: Command, at context: ApplyContext) -> Response

  /// Answers a question.
  func answer(_ query: Query) -> QueryResult

  /// The whole machine in parts, in any order: a snapshot is written from them, on another thread and out of a copy.
  ///
  /// A machine that is `Storable` is its own only part. A large one gives many small parts, and keeps them in a ``SortedMap``,
  /// since the first change after a copy duplicates a whole `Dictionary`.
  var parts: Parts { get }

  /// Takes in one part of a snapshot; all of them are given to a new machine.
  mutating func restore(_ part: Parts.Element)

  /// Raise it, by one, in a program whose machine has new commands or does something else for old ones.
  ///
  /// Members may run several versions while they are upgraded one by one. ``ApplyContext/version`` says from which command on all of
  /// them have the new one.
  static var version: Int { get }

  /// The version in which a command was new; until all members have it, the command is refused.
  static func version(of command: Command) -> Int

  /// The machine before its first command.
  init()
}

extension StateMachine {
  /// The first.
  public static var version: Int { 1 }

  /// Every command was there from the beginning.
  public static func version(of command: Command) -> Int { 1 }
}

extension StateMachine where Query == Never, QueryResult == Never {
  /// There are no questions.
  public func answer(_ query: Never) -> Never {}
}

extension StateMachine where Self: Storable {
  /// The machine itself.
  public var parts: CollectionOfOne<Self> { CollectionOfOne(self) }

  /// Takes the place of the machine.
  public mutating func restore(_ part: Self) { self = part }
}

/// When a command is applied: the same on every member.
public struct ApplyContext: Sendable, Hashable {
  /// The place in the cluster's log; several commands may share one.
  public let index: UInt64
  /// The cluster's time since its founding.
  ///
  /// It never runs back, and stands still while there is no leader.
  public let time: Duration
  /// The version of the machine that every member has: below it nothing new may happen.
  public let version: Int

  /// A moment, for tests of a machine alone.
  public init(index: UInt64 = 1, time: Duration = .zero, version: Int = 1) {
    self.index = index
    self.time = time
    self.version = version
  }
}

extension Never: Storable {}
