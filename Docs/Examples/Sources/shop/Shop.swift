import RoostNode

/// The state machine in the first release of the service.
struct Shop: StateMachine, Codable, Storable {
  enum Command: Codable, Storable { case reserve(Int), pay(Int), expire(Int), ship(Int) }
  enum Query: Codable, Storable { case everything }
  enum Status: Codable, Storable { case reserved, paid, expired, shipped }
  enum Rejection: Error, Codable, Storable { case duplicate, soldOut, notReserved }

  static let name = "shop"
  var stock = 100_000
  var orders: [Int: Status] = [:]
  var shipments: [Int] = []

  mutating func apply(_ command: Command, at context: ApplyContext) throws(Rejection) {
    switch command {
    case .reserve(let id):
      guard orders[id] == nil else { throw .duplicate }
      guard stock > 0 else { throw .soldOut }
      orders[id] = .reserved
      stock -= 1
    case .pay(let id):
      guard orders[id] == .reserved else { throw .notReserved }
      orders[id] = .paid
    case .expire(let id):
      // Throwing for a paid order would make its timer fire again.
      if orders[id] == .reserved {
        orders[id] = .expired
        stock += 1
      }
    case .ship(let id):
      orders[id] = .shipped
      shipments.append(id)
    }
  }

  func answer(_ query: Query, at context: QueryContext) -> Shop { self }
}

/// The state machine in the second release, which adds a command and a stored property.
struct ShopV2: StateMachine, Codable, Storable {
  enum Command: Codable, Storable { case reserve(Int), pay(Int), expire(Int), ship(Int), close }

  static let name = "shop"
  static let version = 2
  static func version(of command: Command) -> Int { if case .close = command { 2 } else { 1 } }

  var shop = Shop()
  var isClosed = false

  init() {}

  private enum CodingKeys: CodingKey { case isClosed }

  init(from decoder: any Decoder) throws {
    shop = try Shop(from: decoder)
    guard decoder.writerVersion != 1 else { return }
    isClosed = try decoder.container(keyedBy: CodingKeys.self).decode(Bool.self, forKey: .isClosed)
  }

  /// Keeps the old fields where they were, because an old member may receive this snapshot.
  func encode(to encoder: any Encoder) throws {
    try shop.encode(to: encoder)
    var container = encoder.container(keyedBy: CodingKeys.self)
    try container.encode(isClosed, forKey: .isClosed)
  }

  mutating func apply(_ command: Command, at context: ApplyContext) throws(Shop.Rejection) {
    switch command {
    case .reserve where isClosed: throw .soldOut
    case .reserve(let id): try shop.apply(.reserve(id), at: context)
    case .pay(let id): try shop.apply(.pay(id), at: context)
    case .expire(let id): try shop.apply(.expire(id), at: context)
    case .ship(let id): try shop.apply(.ship(id), at: context)
    case .close: isClosed = true
    }
  }

  func answer(_ query: Shop.Query, at context: QueryContext) -> Shop { shop }
}
