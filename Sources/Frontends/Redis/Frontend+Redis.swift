public import RoostCodec

extension Frontend {
  /// The Redis protocol, including transactions and Lua scripts.
  public static let redis = Frontend(.redis, mirroredPrefix: KeyReservation.prefix) { RedisCodec() }
}
