// Wrappers for POSIX APIs that Swift imports with different types on Linux and macOS.

#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include "RoostCSystem.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/socket.h>

int roost_start_thread(void *(*body)(void *), void *argument) {
  pthread_attr_t attributes;
  int code = pthread_attr_init(&attributes);
  if (code != 0) return code;
  // The default is only 512 KiB on macOS, and depends on `ulimit -s` on Linux. Deeply nested
  // requests need more, and so may an application's state machine.
  code = pthread_attr_setstacksize(&attributes, 8 << 20);
  pthread_t thread;
  if (code == 0) code = pthread_create(&thread, &attributes, body, argument);
  if (code == 0) pthread_detach(thread);
  pthread_attr_destroy(&attributes);
  return code;
}

uint64_t roost_descriptor_limit(void) {
  struct rlimit limit;
  return getrlimit(RLIMIT_NOFILE, &limit) == 0 ? limit.rlim_cur : 1024;
}

// The child must not inherit this process's signal dispositions or mask. Swift concurrency threads
// block most signals. SIGHUP is left alone for the sake of `nohup`.
static void reset_signals(posix_spawnattr_t *attributes) {
  static const int signals[] = {SIGINT, SIGTERM, SIGPIPE, SIGTTIN, SIGTTOU};
  sigset_t defaults, blocked;
  sigemptyset(&defaults);
  sigemptyset(&blocked);
  for (size_t index = 0; index < sizeof signals / sizeof *signals; index++) {
    sigaddset(&defaults, signals[index]);
  }
  posix_spawnattr_setsigdefault(attributes, &defaults);
  posix_spawnattr_setsigmask(attributes, &blocked);
}

int roost_spawn(char *const *argv, char *const *envp, int new_group, int *process) {
  posix_spawnattr_t attributes;
  posix_spawnattr_init(&attributes);
  reset_signals(&attributes);
  int group = new_group ? POSIX_SPAWN_SETPGROUP : 0;
  posix_spawnattr_setflags(&attributes, (short)(group | POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK));
  pid_t id = 0;
  int code = posix_spawnp(&id, argv[0], NULL, &attributes, argv, envp);
  posix_spawnattr_destroy(&attributes);
  *process = id;
  return code;
}

// Direct I/O uses O_DIRECT on Linux and F_NOCACHE on macOS.
int roost_open_file(int directory, const char *name, uint32_t flags) {
  int mode = flags & ROOST_FILE_WRITE ? flags & ROOST_FILE_READ ? O_RDWR : O_WRONLY : O_RDONLY;
  if (flags & ROOST_FILE_CREATE) mode |= O_CREAT;
#ifdef O_DIRECT
  if (flags & ROOST_FILE_DIRECT) mode |= O_DIRECT;
#endif
  int file = openat(directory, name, mode | O_CLOEXEC | O_NOFOLLOW, 0600);
#ifdef F_NOCACHE
  if (file >= 0 && flags & ROOST_FILE_DIRECT) fcntl(file, F_NOCACHE, 1);
#endif
  return file;
}

void *roost_command_start(const char *command) { return popen(command, "r"); }

int roost_command_read(void *stream, char *line, int byte_count) {
  return fgets(line, byte_count, stream) != NULL;
}

int roost_command_end(void *stream) { return pclose(stream); }

void roost_reset_on_close(int descriptor) {
  const struct linger linger = {.l_onoff = 1, .l_linger = 0};
  setsockopt(descriptor, SOL_SOCKET, SO_LINGER, &linger, sizeof linger);
}

void roost_enable_keepalive(int descriptor) {
  const int on = 1, idle_seconds = 30, interval_seconds = 10, probe_count = 3;
#ifdef __APPLE__
  setsockopt(descriptor, IPPROTO_TCP, TCP_KEEPALIVE, &idle_seconds, sizeof(int));
#else
  setsockopt(descriptor, IPPROTO_TCP, TCP_KEEPIDLE, &idle_seconds, sizeof(int));
#endif
  setsockopt(descriptor, IPPROTO_TCP, TCP_KEEPINTVL, &interval_seconds, sizeof(int));
  setsockopt(descriptor, IPPROTO_TCP, TCP_KEEPCNT, &probe_count, sizeof(int));
  setsockopt(descriptor, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof(int));
}
