// The implementation is header-only, but SwiftPM requires a source file in every C target.
#include "RoostCChecksum.h"
