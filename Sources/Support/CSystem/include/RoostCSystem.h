// What each system does in its own way, and what Swift's Glibc module does not show.
//
// Declarations of thin wrappers, without state and without decisions. Linux.c and Darwin.c hold one body each, POSIX.c holds
// what both systems share. Like the calls that they wrap, they answer -1 and set errno where they fail. Only `Platform`
// imports this. The header includes nothing of the system's, since the Glibc module sees some of those headers with other
// definitions.

#ifndef ROOST_CSYSTEM_H
#define ROOST_CSYSTEM_H

#include <stddef.h>
#include <stdint.h>

/// A stream socket that does not block and does not outlive an exec.
int roost_stream_socket(int family);

/// A datagram socket that does not outlive an exec.
int roost_datagram_socket(int family);

/// `accept4`: the connection does not block and does not outlive an exec.
int roost_accept(int listener);

/// Fills `bytes` from the kernel's generator; up to 256 bytes come whole.
long roost_random(void *bytes, size_t count);

/// Starts a thread that nobody waits for; answers 0 or the number of the error.
int roost_start_thread(void *(*body)(void *), void *argument);

/// Names the calling thread for `ps`, `top` and debuggers; cut at 15 bytes.
void roost_name_thread(const char *name);

/// Lowers the priority of the calling thread to a third of the others'.
void roost_give_way(void);

/// Keeps memory that is freed in this process, and has one heap for all threads, with large pages for its first bytes.
void roost_keep_memory(size_t byte_count);

/// Hands freed memory back to the system, where the allocator can do that.
void roost_return_memory(void);

/// Frees what a file without a name takes, in small steps, if nobody else has it open; the file is open for writing.
void roost_free_file(int file);

/// Opens a file anew for writing that has no name any more; -1 if it has one, or where that can't be done.
int roost_open_nameless(int file);

/// Makes this process the parent of whatever its children leave behind (a subreaper), where the system has that.
int roost_adopt_orphans(void);

/// Starts a program that is looked for on the PATH; answers 0 or the number of the error.
///
/// The child handles and blocks no signal. It begins a process group if `own_group` is set, and finds `passed` (-1: nothing)
/// under the number `place`.
int roost_spawn(char *const *words, int own_group, int passed, int place, int *process);

/// Starts a command of the shell and answers a stream of what it prints, or null; Swift may not call `popen` on macOS.
void *roost_command_start(const char *command);

/// Reads up to the end of a line, at most so many bytes with a terminator; 0 at the end of the stream.
int roost_command_read(void *stream, char *line, int byte_count);

/// Waits for the command's end and answers its wait status.
int roost_command_end(void *stream);

/// Writes the path of the running program, with its terminator.
int roost_program_path(char *path, uint32_t byte_count);

/// How many descriptors this process may have open.
uint64_t roost_descriptor_limit(void);

/// Asks for as many descriptors as this user may ever have.
int roost_raise_descriptor_limit(void);

/// An event as a descriptor: readable from raise to clear. A signal handler may raise it.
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
  /// Tells each change once (edge-triggered).
  ROOST_CHANGES = 8,
};

/// What one descriptor is ready for: flags of the enum above.
struct roost_ready {
  uint64_t token;
  uint32_t flags;
};

/// What waits for many descriptors at once: epoll or kqueue.
int roost_poller_create(void);

/// Watches a descriptor for the given flags; breaks are told too.
int roost_poller_watch(int poller, int operation, int descriptor, uint32_t flags, uint64_t token);

/// Waits up to `milliseconds` (-1: for ever) and fills at most `limit` places, 256 at the most.
int roost_poller_wait(int poller, struct roost_ready *ready, int limit, int milliseconds);

/// How many bytes of a socket's stream the other side has not acknowledged; 0 if that can't be told.
int roost_unacknowledged_bytes(int descriptor);

/// Waits until a descriptor can be read, at most so long; 1 if it can, 0 if the time is over.
int roost_wait_readable(int descriptor, uint64_t nanoseconds);

enum {
  ROOST_FILE_READ = 1,
  ROOST_FILE_WRITE = 2,
  ROOST_FILE_CREATE = 4,
  ROOST_FILE_DIRECT = 8,
};

/// Opens a file in a directory, for its owner alone; DIRECT goes past the page cache.
int roost_open_file(int directory, const char *name, uint32_t flags);

/// Reserves space for the first bytes of a file, without writing them; not every file system can.
int roost_reserve_file(int descriptor, uint64_t byte_count);

/// Makes a file's content and length durable.
int roost_sync_content(int descriptor);

/// Makes all of a file or a directory durable.
int roost_sync(int descriptor);

/// Lets the kernel read a file into the page cache beside what else is done.
void roost_prefetch_file(int descriptor);

/// Reads what the page cache holds, without waiting for the disk: fewer bytes, or -1, if it does not hold all. Where a system or a
/// file system can't tell, it reads, and waits if need be.
long roost_read_cached(int descriptor, void *buffer, size_t size, uint64_t offset);

/// Forgets what the page cache holds of a file.
void roost_drop_cache(int descriptor);

/// What tells a file from its copies: its inode, and when it was made in nanoseconds since 1970, 0 if that is not recorded.
int roost_file_identity(int descriptor, uint64_t *inode, uint64_t *birth);

/// An io_uring with its queues mapped; the fields are for IOUring.c alone. Only Linux has it: elsewhere none can be opened.
struct roost_ring {
  int descriptor;
  void *queues;
  size_t queues_size;
  void *places;
  size_t places_size;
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

/// Makes a ring that signals `eventfd` (-1: nobody) at each completion. It takes nothing before it is enabled.
int roost_ring_open(struct roost_ring *ring, uint32_t entries, int eventfd);

/// Lets the ring take work; from now on only the calling thread may use it.
int roost_ring_enable(struct roost_ring *ring);

/// Starts a write that is on the medium when it completes. Where it fails the kernel does not have the write.
int roost_ring_write(struct roost_ring *ring, int descriptor, const void *bytes, uint32_t count,
                     uint64_t offset, uint64_t number);

/// Takes one completion, and waits for one if asked; 1 if there was one, else 0.
///
/// While the kernel has nothing to tell it makes no system call, unless it is to wait.
int roost_ring_reap(struct roost_ring *ring, int wait, uint64_t *number, int32_t *result);

void roost_ring_close(struct roost_ring *ring);

#endif
