// Hardware-accelerated CRC-32C (Castagnoli), a stream hash, and related memory utilities.
//
// These functions are stateless and make no system calls, so deterministic modules may use them.
// Other CPUs use the equivalent table-driven implementation in Swift.

#ifndef ROOST_CCHECKSUM_H
#define ROOST_CCHECKSUM_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

/// Prefetches `count` bytes into the CPU cache. The address doesn't have to be valid.
static inline void roost_prefetch(const void *start, size_t count) {
  const char *bytes = (const char *)start;
  for (size_t offset = 0; offset < count; offset += 64) __builtin_prefetch(bytes + offset, 1, 3);
}

/// Returns whether every byte is zero. Unlike a Swift loop, this is fast in debug builds.
static inline int roost_is_zero(const uint8_t *bytes, size_t count) {
  while (count >= 8) {
    uint64_t word;
    memcpy(&word, bytes, 8);
    if (word != 0) return 0;
    bytes += 8;
    count -= 8;
  }
  while (count > 0) {
    if (*bytes != 0) return 0;
    bytes += 1;
    count -= 1;
  }
  return 1;
}

/// The state of a `StreamHash`.
typedef struct {
  uint64_t hash;
  /// The bytes after the last whole word, in little-endian order.
  uint64_t word;
  /// The number of bytes processed.
  uint64_t count;
} roost_stream_hash;

/// Mixes one word into a hash. For a given hash, different words give different results.
static inline uint64_t roost_stream_hash_step(uint64_t hash, uint64_t word) {
  uint64_t sum = hash + (word + 1) * 0x9E3779B97F4A7C15u;
  return (sum << 29 | sum >> 35) * 0xBF58476D1CE4E5B9u;
}

/// Returns the state after `count` more bytes. Unlike a Swift loop, this is fast in debug builds.
static inline roost_stream_hash roost_stream_hash_update(roost_stream_hash state,
                                                         const uint8_t *bytes, size_t count) {
  size_t offset = 0;
  while (offset < count) {
    size_t filled = state.count % 8;
    if (filled == 0 && count - offset >= 8) {
      for (; count - offset >= 8; offset += 8, state.count += 8) {
        uint64_t word;
        memcpy(&word, bytes + offset, 8);
        state.hash = roost_stream_hash_step(state.hash, word);
      }
      continue;
    }
    state.word |= (uint64_t)bytes[offset++] << 8 * filled;
    if (++state.count % 8 != 0) continue;
    state.hash = roost_stream_hash_step(state.hash, state.word);
    state.word = 0;
  }
  return state;
}

/// Returns whether the CPU has the CRC-32C instructions that the functions below require.
int roost_crc32c_available(void);

#if defined(__x86_64__)
#define ROOST_CRC_FEATURE "sse4.2"
#define ROOST_CRC_WORD(crc, word) __builtin_ia32_crc32di(crc, word)
#define ROOST_CRC_BYTE(crc, byte) __builtin_ia32_crc32qi(crc, byte)
#elif defined(__aarch64__)
#define ROOST_CRC_FEATURE "crc"
#define ROOST_CRC_WORD(crc, word) __builtin_arm_crc32cd((uint32_t)(crc), word)
#define ROOST_CRC_BYTE(crc, byte) __builtin_arm_crc32cb(crc, byte)
#endif

#ifdef ROOST_CRC_FEATURE

/// Updates `crc` with `count` bytes, without the initial or final inversion.
__attribute__((target(ROOST_CRC_FEATURE))) static inline uint32_t roost_crc32c_update(
    uint32_t crc, const uint8_t *bytes, size_t count) {
  uint64_t state = crc;
#pragma clang loop unroll_count(8)
  while (count >= 8) {
    uint64_t word;
    memcpy(&word, bytes, 8);
    state = ROOST_CRC_WORD(state, word);
    bytes += 8;
    count -= 8;
  }
  while (count > 0) {
    state = ROOST_CRC_BYTE((uint32_t)state, *bytes);
    bytes += 1;
    count -= 1;
  }
  return (uint32_t)state;
}

/// Updates four CRCs from blocks of `count` bytes that start `stride` bytes apart.
///
/// The instruction takes up to three cycles but can issue every cycle, so four interleaved streams
/// take little longer than one.
__attribute__((target(ROOST_CRC_FEATURE))) static inline void roost_crc32c_update_four(
    uint32_t crc[4], const uint8_t *bytes, size_t stride, size_t count) {
  uint64_t first = crc[0], second = crc[1], third = crc[2], fourth = crc[3];
  size_t offset = 0;
  for (; offset + 8 <= count; offset += 8) {
    uint64_t words[4];
    memcpy(&words[0], bytes + offset, 8);
    memcpy(&words[1], bytes + stride + offset, 8);
    memcpy(&words[2], bytes + 2 * stride + offset, 8);
    memcpy(&words[3], bytes + 3 * stride + offset, 8);
    first = ROOST_CRC_WORD(first, words[0]);
    second = ROOST_CRC_WORD(second, words[1]);
    third = ROOST_CRC_WORD(third, words[2]);
    fourth = ROOST_CRC_WORD(fourth, words[3]);
  }
  crc[0] = roost_crc32c_update((uint32_t)first, bytes + offset, count - offset);
  crc[1] = roost_crc32c_update((uint32_t)second, bytes + stride + offset, count - offset);
  crc[2] = roost_crc32c_update((uint32_t)third, bytes + 2 * stride + offset, count - offset);
  crc[3] = roost_crc32c_update((uint32_t)fourth, bytes + 3 * stride + offset, count - offset);
}

#else

static inline uint32_t roost_crc32c_update(uint32_t crc, const uint8_t *bytes, size_t count) {
  (void)bytes;
  (void)count;
  return crc;
}

static inline void roost_crc32c_update_four(uint32_t crc[4], const uint8_t *bytes, size_t stride,
                                            size_t count) {
  (void)crc;
  (void)bytes;
  (void)stride;
  (void)count;
}

#endif

#endif
