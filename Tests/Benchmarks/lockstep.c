// A preloaded library that makes kvd's schedule independent of the machine. See cost.py.
//
// The event loop runs only when the controller allows it, the clocks are virtual, random bytes are
// constant, and the loop never runs at the same time as a worker thread.
//
// Standard input is a socket. The loop writes one byte when it has nothing to do: 1 if it has run a
// turn since the last command, and 0 otherwise. It then reads one of these commands:
//
//   r  Run until there is nothing to do.
//   t  Advance the clocks by 10 ms, and then run.
//   i  Start callgrind's instrumentation.
//   d  Dump callgrind's counts, and reset them.

#define _GNU_SOURCE
#include <assert.h>
#include <poll.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

enum { MICROSECOND = 1000, MILLISECOND = 1000000, SECOND = 1000000000, MAX_WORKERS = 64 };

static _Atomic int64_t now = 1800000000LL * SECOND;

// The thread that holds this lock is the one that runs, and only its instructions are counted.
static pthread_mutex_t run_lock = PTHREAD_MUTEX_INITIALIZER;
static _Thread_local bool has_blocked_before;

// The descriptors that wake worker threads: every eventfd that the loop doesn't watch. One of them
// is readable whenever a worker has a job, even if its thread hasn't started yet.
static struct pollfd workers[MAX_WORKERS];
static _Atomic int worker_count;

int eventfd(unsigned value, int flags) {
  assert(worker_count < MAX_WORKERS);
  int descriptor = syscall(SYS_eventfd2, value, flags);
  workers[worker_count] = (struct pollfd){descriptor, POLLIN};
  worker_count++;
  return descriptor;
}

static void forget(int descriptor) {
  for (int index = 0; index < worker_count; index++) {
    if (workers[index].fd == descriptor) workers[index].fd = -1;
  }
}

int epoll_ctl(int poller, int operation, int descriptor, struct epoll_event *event) {
  forget(descriptor);
  return syscall(SYS_epoll_ctl, poller, operation, descriptor, event);
}

int close(int descriptor) {
  forget(descriptor);
  return syscall(SYS_close, descriptor);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  int64_t nanoseconds = now;
  *time = (struct timespec){nanoseconds / SECOND, nanoseconds % SECOND};
  return 0;
}

ssize_t getrandom(void *bytes, size_t count, unsigned flags) {
  memset(bytes, 1, count);
  return count;
}

// Stops counting this thread's instructions. Afterward, the thread holds the lock.
static void stop_counting(void) {
  if (has_blocked_before) {
    CALLGRIND_TOGGLE_COLLECT;
  } else {
    pthread_mutex_lock(&run_lock);
  }
  has_blocked_before = true;
}

// A worker thread calls this to wait for its next job.
int poll(struct pollfd *descriptors, nfds_t count, int timeout) {
  // The log only checks whether standard error has room.
  if (descriptors[0].events == POLLOUT) return ppoll(descriptors, count, NULL, NULL);
  assert(timeout == -1);
  stop_counting();
  pthread_mutex_unlock(&run_lock);
  int result = ppoll(descriptors, count, NULL, NULL);
  pthread_mutex_lock(&run_lock);
  CALLGRIND_TOGGLE_COLLECT;
  return result;
}

static void finish_worker_jobs(void) {
  while (ppoll(workers, worker_count, &(struct timespec){0}, NULL) != 0) {
    pthread_mutex_unlock(&run_lock);
    usleep(100);
    pthread_mutex_lock(&run_lock);
  }
}

static void await_command(bool has_run) {
  char command;
  if (write(STDIN_FILENO, &has_run, 1) != 1 || read(STDIN_FILENO, &command, 1) != 1) _exit(1);
  if (command == 't') now += 10 * MILLISECOND;
  if (command == 'i') CALLGRIND_START_INSTRUMENTATION;
  if (command == 'd') CALLGRIND_DUMP_STATS;
}

// libdispatch has a thread that calls epoll_wait too.
static bool is_loop_thread(void) {
  char name[16];
  return prctl(PR_GET_NAME, name) == 0 && strcmp(name, "roost-node") == 0;
}

int epoll_wait(int poller, struct epoll_event *events, int capacity, int timeout) {
  if (!has_blocked_before && !is_loop_thread()) {
    return epoll_pwait(poller, events, capacity, timeout, NULL);
  }
  stop_counting();
  finish_worker_jobs();
  int64_t deadline = timeout < 0 ? INT64_MAX : now + (int64_t)timeout * MILLISECOND;
  int count;
  for (bool has_run = true;; has_run = false) {
    count = epoll_pwait(poller, events, capacity, 0, NULL);
    if (count != 0 || now >= deadline) break;
    await_command(has_run);
  }
  // Time must pass, or a turn that waits for the next instant would repeat forever.
  now += MICROSECOND;
  CALLGRIND_TOGGLE_COLLECT;
  return count;
}
