@_exported public import RoostOptions
