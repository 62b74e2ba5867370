// CPU detection. It isn't inline, so that pure modules don't import system headers.

#include "RoostCChecksum.h"

#if defined(__x86_64__)
int roost_crc32c_available(void) { return __builtin_cpu_supports("sse4.2"); }
#elif defined(__aarch64__) && defined(__APPLE__)
// Every arm64 Mac has the CRC32 extension.
int roost_crc32c_available(void) { return 1; }
#elif defined(__aarch64__) && defined(__linux__)
#include <sys/auxv.h>
int roost_crc32c_available(void) { return (getauxval(AT_HWCAP) & HWCAP_CRC32) != 0; }
#else
int roost_crc32c_available(void) { return 0; }
#endif
