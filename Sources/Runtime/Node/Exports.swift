@_exported public import RoostCodec
@_exported public import RoostValues
