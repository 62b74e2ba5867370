// How macOS does what the header declares: for clients, embedded nodes and development. Servers run on Linux.

#ifdef __APPLE__

#include "RoostCSystem.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <mach-o/dyld.h>
#include <malloc/malloc.h>
#include <poll.h>
#include <pthread.h>
#include <sys/event.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

/* What accept4 and the flags of socket() say on Linux; a peer that has gone is an error, not a signal. */
static int prepare(int descriptor, int blocks) {
  if (descriptor < 0) return -1;
  int one = 1;
  fcntl(descriptor, F_SETFD, FD_CLOEXEC);
  fcntl(descriptor, F_SETFL, blocks ? 0 : O_NONBLOCK);
  setsockopt(descriptor, SOL_SOCKET, SO_NOSIGPIPE, &one, sizeof one);
  return descriptor;
}

int roost_stream_socket(int family) { return prepare(socket(family, SOCK_STREAM, 0), 0); }

int roost_datagram_socket(int family) { return prepare(socket(family, SOCK_DGRAM, 0), 1); }

int roost_accept(int listener) { return prepare(accept(listener, NULL, NULL), 0); }

long roost_random(void *bytes, size_t count) {
  return getentropy(bytes, count) == 0 ? (long)count : -1;
}

void roost_name_thread(const char *name) { pthread_setname_np(name); }

/* Priorities belong to processes here; threads have classes. */
void roost_give_way(void) { pthread_set_qos_class_self_np(QOS_CLASS_UTILITY, 0); }

/* The allocator keeps what is freed by itself. */
void roost_keep_memory(size_t byte_count) { (void)byte_count; }

void roost_free_file(int file) { (void)file; }

int roost_open_nameless(int file) {
  (void)file;
  return -1;
}

void roost_return_memory(void) { malloc_zone_pressure_relief(NULL, 0); }

/* There are no subreapers. */
int roost_adopt_orphans(void) { return 0; }

int roost_program_path(char *path, uint32_t byte_count) {
  return _NSGetExecutablePath(path, &byte_count);
}

/* The kernel refuses more than OPEN_MAX, whatever it says that the user may have. */
int roost_raise_descriptor_limit(void) {
  struct rlimit limit;
  if (getrlimit(RLIMIT_NOFILE, &limit) != 0) return -1;
  limit.rlim_cur = limit.rlim_max < OPEN_MAX ? limit.rlim_max : OPEN_MAX;
  return setrlimit(RLIMIT_NOFILE, &limit);
}

/* A kqueue with one event, which its user triggers. */
int roost_event_create(void) {
  int queue = roost_poller_create();
  struct kevent event;
  EV_SET(&event, 0, EVFILT_USER, EV_ADD | EV_CLEAR, 0, 0, NULL);
  if (queue < 0 || kevent(queue, &event, 1, NULL, 0, NULL) == 0) return queue;
  int error = errno;
  close(queue);
  errno = error;
  return -1;
}

void roost_event_raise(int queue) {
  struct kevent event;
  EV_SET(&event, 0, EVFILT_USER, 0, NOTE_TRIGGER, 0, NULL);
  kevent(queue, &event, 1, NULL, 0, NULL);
}

void roost_event_clear(int queue) {
  struct kevent event;
  struct timespec now = {0, 0};
  kevent(queue, NULL, 0, &event, 1, &now);
}

int roost_poller_create(void) {
  int poller = kqueue();
  if (poller >= 0) fcntl(poller, F_SETFD, FD_CLOEXEC);
  return poller;
}

static int change_filter(int poller, int descriptor, int16_t filter, uint16_t action, uint64_t token) {
  struct kevent event;
  EV_SET(&event, descriptor, filter, action, 0, 0, (void *)(uintptr_t)token);
  return kevent(poller, &event, 1, NULL, 0, NULL);
}

/* Filters that are there would keep some of their old flags, so both are deleted first. */
int roost_poller_watch(int poller, int operation, int descriptor, uint32_t flags, uint64_t token) {
  (void)operation;
  change_filter(poller, descriptor, EVFILT_READ, EV_DELETE, 0);
  change_filter(poller, descriptor, EVFILT_WRITE, EV_DELETE, 0);
  uint16_t action = flags & ROOST_CHANGES ? EV_ADD | EV_CLEAR : EV_ADD;
  int result = flags & ROOST_CAN_READ ? change_filter(poller, descriptor, EVFILT_READ, action, token) : 0;
  if (result != 0 || !(flags & ROOST_CAN_WRITE)) return result;
  return change_filter(poller, descriptor, EVFILT_WRITE, action, token);
}

/* Reading and writing are told apart by the kernel, and together by this function, as epoll does. */
int roost_poller_wait(int poller, struct roost_ready *ready, int limit, int milliseconds) {
  struct kevent events[256];
  struct timespec time = {milliseconds / 1000, milliseconds % 1000 * 1000000L};
  int seen = kevent(poller, NULL, 0, events, limit < 256 ? limit : 256, milliseconds < 0 ? NULL : &time);
  if (seen < 0) return -1;
  int count = 0;
  for (int number = 0; number < seen; number++) {
    uint64_t token = (uint64_t)(uintptr_t)events[number].udata;
    int place = 0;
    while (place < count && ready[place].token != token) place++;
    if (place == count) ready[count++] = (struct roost_ready){.token = token, .flags = 0};
    ready[place].flags |= events[number].filter == EVFILT_READ ? ROOST_CAN_READ : ROOST_CAN_WRITE;
    if (events[number].flags & EV_EOF) ready[place].flags |= ROOST_IS_BROKEN;
  }
  return count;
}

int roost_unacknowledged_bytes(int descriptor) {
  int count = 0;
  socklen_t size = sizeof count;
  return getsockopt(descriptor, SOL_SOCKET, SO_NWRITE, &count, &size) == 0 ? count : 0;
}

int roost_wait_readable(int descriptor, uint64_t nanoseconds) {
  struct pollfd place = {.fd = descriptor, .events = POLLIN};
  uint64_t milliseconds = (nanoseconds + 999999) / 1000000;
  return poll(&place, 1, milliseconds < INT_MAX ? (int)milliseconds : INT_MAX);
}

/* F_PREALLOCATE counts from the end of what is there, which is not what is asked for. */
int roost_reserve_file(int descriptor, uint64_t byte_count) {
  (void)descriptor, (void)byte_count;
  errno = EOPNOTSUPP;
  return -1;
}

/* fsync leaves the bytes in the disk's own memory. Where the file system does not know more, it is what there is. */
int roost_sync(int descriptor) {
  if (fcntl(descriptor, F_FULLFSYNC) == 0) return 0;
  return errno == ENOTSUP || errno == EINVAL || errno == ENOTTY ? fsync(descriptor) : -1;
}

int roost_sync_content(int descriptor) { return roost_sync(descriptor); }

void roost_prefetch_file(int descriptor) { (void)descriptor; }

long roost_read_cached(int descriptor, void *buffer, size_t size, uint64_t offset) {
  return pread(descriptor, buffer, size, (off_t)offset);
}

void roost_drop_cache(int descriptor) { (void)descriptor; }

int roost_file_identity(int descriptor, uint64_t *inode, uint64_t *birth) {
  struct stat status;
  if (fstat(descriptor, &status) != 0) return -1;
  *inode = status.st_ino;
  *birth = (uint64_t)status.st_birthtimespec.tv_sec * 1000000000 + (uint64_t)status.st_birthtimespec.tv_nsec;
  return 0;
}

/* There is no io_uring: the log's own thread writes. */
int roost_ring_open(struct roost_ring *ring, uint32_t entries, int eventfd) {
  (void)ring, (void)entries, (void)eventfd;
  errno = ENOSYS;
  return -1;
}

int roost_ring_enable(struct roost_ring *ring) { return roost_ring_open(ring, 0, -1); }

int roost_ring_write(struct roost_ring *ring, int descriptor, const void *bytes, uint32_t count,
                     uint64_t offset, uint64_t number) {
  (void)descriptor, (void)bytes, (void)count, (void)offset, (void)number;
  return roost_ring_open(ring, 0, -1);
}

int roost_ring_reap(struct roost_ring *ring, int wait, uint64_t *number, int32_t *result) {
  (void)ring, (void)wait, (void)number, (void)result;
  return 0;
}

void roost_ring_close(struct roost_ring *ring) { (void)ring; }

#endif
