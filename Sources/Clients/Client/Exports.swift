@_exported public import RoostValues
