// RoostLibc: re-exports the platform's C library.
//
// This is the only file that imports Glibc or Darwin directly. `Platform` wraps the library and
// handles the differences between the two.

#if canImport(Darwin)
@_exported public import Darwin
#else
@_exported public import Glibc
#endif
