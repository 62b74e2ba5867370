@_exported public import RoostClient
