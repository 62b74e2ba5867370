// RoostLibc: the system's C library under one name.
//
// Owns the choice between Glibc and Darwin, which no other file makes an import for. It leaves to `Platform` what is
// done with the library, and where the two differ.

#if canImport(Darwin)
@_exported public import Darwin
#else
@_exported public import Glibc
#endif
