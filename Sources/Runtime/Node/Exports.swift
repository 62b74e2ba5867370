@_exported public import RoostClient
@_exported public import RoostCodec
@_exported public import RoostValues
