// Compares the hardware CRC-32C with its bitwise definition. See arm64_checksums.sh.

#include "RoostCChecksum.h"

#include <assert.h>
#include <stdio.h>
#include <sys/auxv.h>

enum { MAX_COUNT = 300 };

static unsigned long hidden_capabilities;

unsigned long __real_getauxval(unsigned long type);

// Every CPU that QEMU emulates has the CRC32 extension, so the linker redirects getauxval here.
unsigned long __wrap_getauxval(unsigned long type) {
  return __real_getauxval(type) & ~(type == AT_HWCAP ? hidden_capabilities : 0);
}

static uint32_t reference(uint32_t crc, const uint8_t *bytes, size_t count) {
  for (size_t index = 0; index < count; index++) {
    crc ^= bytes[index];
    for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? 0x82F63B78 : 0);
  }
  return crc;
}

static void check_blocks(const uint8_t *bytes, size_t stride, size_t count) {
  const uint32_t initial[4] = {0, 1, 0x89ABCDEF, UINT32_MAX};
  uint32_t interleaved[4];
  memcpy(interleaved, initial, sizeof initial);
  roost_crc32c_update_four(interleaved, bytes, stride, count);
  for (size_t block = 0; block < 4; block++) {
    uint32_t expected = reference(initial[block], bytes + block * stride, count);
    assert(roost_crc32c_update(initial[block], bytes + block * stride, count) == expected);
    assert(interleaved[block] == expected);
  }
}

int main(void) {
  hidden_capabilities = HWCAP_CRC32;
  assert(!roost_crc32c_available());
  hidden_capabilities = 0;
  assert(roost_crc32c_available());
  assert(~roost_crc32c_update(UINT32_MAX, (const uint8_t *)"123456789", 9) == 0xE3069283);

  uint8_t bytes[4 * (MAX_COUNT + 8)];
  for (uint32_t index = 0; index < sizeof bytes; index++) bytes[index] = index * 0x9E3779B1 >> 24;
  for (size_t offset = 0; offset < 8; offset++) {
    for (size_t count = 0; count <= MAX_COUNT; count++) {
      check_blocks(bytes + offset, count + offset, count);
    }
  }
  puts("checksums match");
}
