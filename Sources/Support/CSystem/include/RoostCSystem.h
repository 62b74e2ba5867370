// Thin wrappers for system calls that differ between platforms or that Swift doesn't import.
//
// Linux.c and Darwin.c contain the platform-specific implementations, and POSIX.c contains the
// shared ones. Unless otherwise noted, functions return -1 and set errno on failure. This header
// avoids including system headers because the Glibc module imports some of them with different
// feature macros.

#ifndef ROOST_CSYSTEM_H
#define ROOST_CSYSTEM_H

#include <stddef.h>
#include <stdint.h>

/// Creates a nonblocking, close-on-exec stream socket.
int roost_stream_socket(int family);

/// Creates a close-on-exec datagram socket.
int roost_datagram_socket(int family);

/// Accepts a connection as a nonblocking, close-on-exec socket.
int roost_accept(int listener);

/// Fills `bytes` from the kernel's RNG. Reads of up to 256 bytes are never short.
long roost_random(void *bytes, size_t count);

/// Starts a detached thread with a stack of 8 MiB. Returns 0 or an error number.
int roost_start_thread(void *(*body)(void *), void *argument);

/// Names the calling thread for `ps`, `top`, and debuggers. Linux truncates the name to 15 bytes.
void roost_name_thread(const char *name);

/// Lowers the calling thread's priority to about a third of the default CPU share.
void roost_lower_thread_priority(void);

/// Configures the allocator to retain freed memory, use a single arena, and back up to `byte_count`
/// bytes of the heap with huge pages.
void roost_retain_freed_memory(size_t byte_count);

/// Returns unused heap memory to the operating system, if the allocator supports it.
void roost_release_free_memory(void);

/// Pauses or resumes the use of the huge pages that `roost_retain_freed_memory` requested.
void roost_pause_huge_pages(int is_paused);

/// Incrementally truncates an unlinked file unless it's open elsewhere. `file` must be writable.
void roost_free_file(int file);

/// Makes this process a subreaper for its orphaned descendants, where supported.
int roost_adopt_orphans(void);

/// Creates a file without a name, in memory where supported, and returns its descriptor or -1.
int roost_anonymous_file(void);

/// Spawns a program, searching for it in PATH. Returns 0 or an error number.
///
/// The child starts with default signal handling and an empty signal mask. It leads a new process
/// group if `new_group` is set.
int roost_spawn(char *const *argv, char *const *envp, int new_group, int *process);

/// Installs a signal handler, and preserves errno around it. `sender` is a process ID, 0 for the
/// terminal, or -1 if it is unknown.
void roost_catch_signal(int number, void (*handler)(int number, int sender));

/// Makes a fatal signal print a backtrace to standard error and end the process (Linux only).
void roost_report_crashes(void);

/// Forks a process that blocks all but `count` signals, and returns a close-on-exec socket to it.
/// The process reports each signal as a 64-bit integer with the sender in the upper half, and exits
/// when the socket is shut down.
int roost_fork_observer(const int *signals, int count, int *process);

/// Runs a shell command and returns its output stream, or null on failure. This wraps `popen`,
/// which is unavailable in Swift on macOS.
void *roost_command_start(const char *command);

/// Reads a line of at most `byte_count` bytes, including the null terminator. Returns 0 at EOF.
int roost_command_read(void *stream, char *line, int byte_count);

/// Waits for the command to exit and returns its wait status.
int roost_command_end(void *stream);

/// Stores the null-terminated path of the running executable in `path`.
int roost_program_path(char *path, uint32_t byte_count);

/// Returns the soft limit on open file descriptors.
uint64_t roost_descriptor_limit(void);

/// Raises the soft limit on open file descriptors as high as permitted.
int roost_raise_descriptor_limit(void);

/// Creates an event descriptor, which is readable once raised until it's cleared. Raising it is
/// async-signal-safe.
int roost_event_create(void);
void roost_event_raise(int event);
void roost_event_clear(int event);

enum {
  ROOST_WATCH_ADD = 1,
  ROOST_WATCH_CHANGE = 2,
};

enum {
  ROOST_CAN_READ = 1,
  ROOST_CAN_WRITE = 2,
  ROOST_IS_BROKEN = 4,
  /// Requests edge-triggered notifications.
  ROOST_EDGE_TRIGGERED = 8,
  /// Accompanies `ROOST_IS_BROKEN` if the connection failed instead of closing normally.
  ROOST_HAS_FAILED = 16,
};

/// A readiness event. `flags` is a combination of the constants above.
struct roost_ready {
  uint64_t token;
  uint32_t flags;
};

/// Creates an epoll or kqueue instance.
int roost_poller_create(void);

/// Adds or modifies a descriptor's registration. Hangups and errors are also reported.
int roost_poller_watch(int poller, int operation, int descriptor, uint32_t flags, uint64_t token);

/// Waits up to `milliseconds`, or indefinitely if -1, and returns the number of events stored in
/// `ready`, which is at most min(`limit`, 256).
int roost_poller_wait(int poller, struct roost_ready *ready, int limit, int milliseconds);

/// Makes Btrfs overwrite a directory's new files in place. Does nothing on other file systems.
void roost_disable_copy_on_write(int directory);

/// Makes an idle TCP connection fail once its peer has been gone for a minute, ignoring errors.
void roost_enable_keepalive(int descriptor);

/// Returns the number of sent bytes that the peer hasn't acknowledged, or 0 if unknown.
int roost_unacknowledged_bytes(int descriptor);

/// Returns the memory that a socket's unread and unacknowledged bytes take, or else their number.
int roost_socket_buffer_bytes(int descriptor);

/// Makes closing a socket reset its connection, which frees its buffers.
void roost_reset_on_close(int descriptor);

/// Waits up to `nanoseconds` for a descriptor. Returns 1 if it's readable, or 0 on timeout.
int roost_wait_readable(int descriptor, uint64_t nanoseconds);

enum {
  ROOST_FILE_READ = 1,
  ROOST_FILE_WRITE = 2,
  ROOST_FILE_CREATE = 4,
  ROOST_FILE_DIRECT = 8,
};

/// Opens a file relative to `directory`. New files get mode 0600, and `ROOST_FILE_DIRECT` bypasses
/// the page cache.
int roost_open_file(int directory, const char *name, uint32_t flags);

/// Preallocates the first `byte_count` bytes of a file. Not all file systems support this.
int roost_reserve_file(int descriptor, uint64_t byte_count);

/// Flushes a file's data and size to stable storage.
int roost_sync_content(int descriptor);

/// Flushes a file or directory, including all metadata, to stable storage.
int roost_sync(int descriptor);

/// Starts reading a file into the page cache in the background.
void roost_prefetch_file(int descriptor);

/// Evicts a file from the page cache.
void roost_drop_cache(int descriptor);

/// Returns 1 if a file's file system is known to preserve inode numbers, and otherwise 0.
int roost_has_stable_inode(int descriptor);

/// Gets the inode number and birth time, which distinguish a file from its copies. The birth time
/// is in nanoseconds since the Unix epoch, or 0 if unavailable.
int roost_file_identity(int descriptor, uint64_t *inode, uint64_t *birth);

/// An io_uring instance and its mapped queues (Linux only). The fields are private to IOUring.c.
struct roost_ring {
  int descriptor;
  void *queues;
  size_t queues_size;
  void *sqes;
  size_t sqes_size;
  uint32_t *submit_head;
  uint32_t *submit_tail;
  uint32_t *submit_array;
  uint32_t *submit_flags;
  uint32_t submit_mask;
  uint32_t complete_mask;
  uint32_t *complete_head;
  uint32_t *complete_tail;
  void *completions;
};

/// Creates a disabled ring that signals `eventfd` on each completion. Pass -1 for no notifications.
int roost_ring_open(struct roost_ring *ring, uint32_t entries, int eventfd);

/// Enables the ring. Only the calling thread may use it afterward.
int roost_ring_enable(struct roost_ring *ring);

/// Submits a write that is durable on completion. On failure, the write isn't queued.
int roost_ring_write(struct roost_ring *ring, int descriptor, const void *bytes, uint32_t count,
                     uint64_t offset, uint64_t user_data);

/// Dequeues a completion, blocking if `wait` is set. Returns 1 on success, or 0 if there is none.
///
/// A nonblocking call makes no system call unless the kernel has completions pending.
int roost_ring_reap(struct roost_ring *ring, int wait, uint64_t *user_data, int32_t *result);

void roost_ring_close(struct roost_ring *ring);

#endif
