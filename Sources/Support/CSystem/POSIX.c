// What Linux and macOS do alike, and Swift sees with other types on each.

#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include "RoostCSystem.h"

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <sys/resource.h>

extern char **environ;

int roost_start_thread(void *(*body)(void *), void *argument) {
  pthread_t thread;
  int code = pthread_create(&thread, NULL, body, argument);
  if (code == 0) pthread_detach(thread);
  return code;
}

uint64_t roost_descriptor_limit(void) {
  struct rlimit limit;
  return getrlimit(RLIMIT_NOFILE, &limit) == 0 ? limit.rlim_cur : 1024;
}

/* What this process ignores or handles, the child must not; and the threads of the concurrency runtime block most signals. */
static void leave_signals_alone(posix_spawnattr_t *attributes) {
  static const int numbers[] = {SIGINT, SIGTERM, SIGHUP, SIGPIPE, SIGTTOU};
  sigset_t defaults, blocked;
  sigemptyset(&defaults);
  sigemptyset(&blocked);
  for (size_t place = 0; place < sizeof numbers / sizeof *numbers; place++) {
    sigaddset(&defaults, numbers[place]);
  }
  posix_spawnattr_setsigdefault(attributes, &defaults);
  posix_spawnattr_setsigmask(attributes, &blocked);
}

int roost_spawn(char *const *words, int own_group, int passed, int place, int *process) {
  posix_spawnattr_t attributes;
  posix_spawn_file_actions_t actions;
  posix_spawnattr_init(&attributes);
  posix_spawn_file_actions_init(&actions);
  leave_signals_alone(&attributes);
  int group = own_group ? POSIX_SPAWN_SETPGROUP : 0;
  posix_spawnattr_setflags(&attributes, (short)(group | POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK));
  if (passed >= 0) posix_spawn_file_actions_adddup2(&actions, passed, place);
  pid_t id = 0;
  int code = posix_spawnp(&id, words[0], &actions, &attributes, words, environ);
  posix_spawn_file_actions_destroy(&actions);
  posix_spawnattr_destroy(&attributes);
  *process = id;
  return code;
}

/* The page cache is left out by a flag on Linux, and by a call on macOS. */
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
