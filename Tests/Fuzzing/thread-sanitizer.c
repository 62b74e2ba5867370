// Makes Swift's Mutex visible to ThreadSanitizer.
//
// An uncontended Mutex uses inlined atomic operations, which are instrumented. A contended one
// calls into the standard library, which is not, so the state that it protects would be reported
// as a race. Linking this file into a program wraps those two calls.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <sanitizer/tsan_interface.h>
#include <stdint.h>

#define LOCK_SYMBOL "$s15Synchronization12_MutexHandleV9_lockSlowyys6UInt32VF"
#define UNLOCK_SYMBOL "$s15Synchronization12_MutexHandleV11_unlockSlowyyF"
#define SWIFT_METHOD __attribute__((swiftcall))
#define SWIFT_SELF __attribute__((swift_context))

SWIFT_METHOD void lock_contended(uint32_t thread, SWIFT_SELF void *mutex) __asm__(LOCK_SYMBOL);
SWIFT_METHOD void unlock_contended(SWIFT_SELF void *mutex) __asm__(UNLOCK_SYMBOL);

SWIFT_METHOD void lock_contended(uint32_t thread, SWIFT_SELF void *mutex) {
  __typeof__(&lock_contended) original = dlsym(RTLD_NEXT, LOCK_SYMBOL);
  original(thread, mutex);
  __tsan_acquire(mutex);
}

SWIFT_METHOD void unlock_contended(SWIFT_SELF void *mutex) {
  __typeof__(&unlock_contended) original = dlsym(RTLD_NEXT, UNLOCK_SYMBOL);
  __tsan_release(mutex);
  original(mutex);
}
