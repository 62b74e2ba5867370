// A benchmark baseline that does the minimum work needed to replicate a write durably to three
// nodes.
//
// The leader and both followers each run a single-threaded epoll loop. In each turn, the leader
// batches the incoming writes, sends the batch to the followers, and syncs it in parallel with
// them. It applies and acknowledges a write once two of the three nodes have synced it. There are
// no elections, recovery, sessions, or ordered keys, so this is only a lower bound on the cost of a
// real store.
//
//   cc -O2 -msse4.2 skeleton.c -o skeleton    (on arm64, -march=armv8-a+crc)
//   skeleton NODE DIRECTORY PORT1 PORT2 PORT3        (node 1 is the leader)
//
// See Sources/Tools/kvbench/Systems/SkeletonConnection.swift for the client protocol. The peer
// protocol has two messages, with field sizes in bytes:
// - Batch: length (4), record count (4), commit index (8), records.
// - Acknowledgment: the number of records that the follower has synced (8).

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#ifdef __aarch64__
#include <arm_acle.h>
#define crc_word __crc32cd
#define crc_byte __crc32cb
#else
#include <nmmintrin.h>
#define crc_word _mm_crc32_u64
#define crc_byte _mm_crc32_u8
#endif

enum { LOG_BYTES = 256 << 20, RING_BYTES = 128 << 20, BATCH_HEADER_BYTES = 16 };
enum { MAX_PENDING = 1 << 20, TABLE_SLOTS = 1 << 21, RECORD_HEADER_BYTES = 16 };

static void check(int ok, const char *message) {
  if (ok) return;
  perror(message);
  exit(1);
}

// A growable I/O buffer. The unconsumed bytes are in the range [start, end).
struct buffer { char *base; size_t capacity, start, end; };

static char *grow(struct buffer *b, size_t count) {
  if (b->capacity - b->end < count) {
    size_t used = b->end - b->start;
    if (b->start && b->capacity - used >= count) {
      memmove(b->base, b->base + b->start, used);
    } else {
      b->capacity = 2 * (used + count) + 65536;
      char *new_base = malloc(b->capacity);
      if (used) memcpy(new_base, b->base + b->start, used);
      free(b->base);
      b->base = new_base;
    }
    b->start = 0;
    b->end = used;
  }
  char *dest = b->base + b->end;
  b->end += count;
  return dest;
}

static void consume(struct buffer *b, size_t count) {
  b->start += count;
  if (b->start == b->end) b->start = b->end = 0;
}

// Record layout, with field sizes in bytes: total length (4), checksum of the remaining fields (4),
// key length (4), low 32 bits of the index (4), key, value.
static uint32_t checksum(const char *p, size_t count) {
  uint64_t sum = ~0u;
  for (; count >= 8; p += 8, count -= 8) {
    uint64_t word;
    memcpy(&word, p, 8);
    sum = crc_word(sum, word);
  }
  for (; count; count--) sum = crc_byte((uint32_t)sum, (unsigned char)*p++);
  return ~(uint32_t)sum;
}

static uint32_t read_u32(const char *p) { return *(const uint32_t *)p; }

static size_t padded(size_t count) { return (count + 7) & ~(size_t)7; }

// --- Hash table (open addressing, keys of up to 24 bytes) ---

struct slot { uint32_t key_bytes, value_bytes, value_capacity; char key[24]; char *value; };
static struct slot *table;

static struct slot *find_slot(const char *key, uint32_t key_bytes) {
  if (key_bytes > sizeof table->key) key_bytes = sizeof table->key;
  uint64_t hash = checksum(key, key_bytes) * 0x9E3779B97F4A7C15ull;
  for (uint64_t n = hash >> 32;; n++) {
    struct slot *p = &table[n & (TABLE_SLOTS - 1)];
    if (!p->key_bytes) return p;
    if (p->key_bytes == key_bytes && !memcmp(p->key, key, key_bytes)) return p;
  }
}

static void apply(const char *record) {
  uint32_t key_bytes = read_u32(record + 8);
  uint32_t value_bytes = read_u32(record) - RECORD_HEADER_BYTES - key_bytes;
  const char *key = record + RECORD_HEADER_BYTES;
  struct slot *p = find_slot(key, key_bytes);
  if (!p->key_bytes) {
    p->key_bytes = key_bytes > sizeof p->key ? sizeof p->key : key_bytes;
    memcpy(p->key, key, p->key_bytes);
  }
  if (!p->value || p->value_capacity < value_bytes) {
    p->value = realloc(p->value, value_bytes);
    p->value_capacity = value_bytes;
  }
  p->value_bytes = value_bytes;
  memcpy(p->value, key + key_bytes, value_bytes);
}

// --- Log (a circular file, zero-filled and synced in advance) ---

static int log_fd;
static size_t log_offset;

static void open_log(const char *directory, int node) {
  char path[4096];
  snprintf(path, sizeof path, "%s/log%d", directory, node);
  log_fd = open(path, O_CREAT | O_RDWR, 0600);
  check(log_fd >= 0, path);
  char *zeros = calloc(1, 1 << 20);
  for (size_t offset = 0; offset < LOG_BYTES; offset += 1 << 20) {
    check(pwrite(log_fd, zeros, 1 << 20, (off_t)offset) == 1 << 20, "failed to preallocate log");
  }
  free(zeros);
  check(fsync(log_fd) == 0, "failed to sync log");
}

static void write_log(const char *batch, size_t count) {
  if (log_offset + count > LOG_BYTES) log_offset = 0;
  check(pwrite(log_fd, batch, count, (off_t)log_offset) == (ssize_t)count, "failed to write log");
  check(fdatasync(log_fd) == 0, "failed to sync log");
  log_offset += count;
}

// --- Connections ---

enum kind { LISTENER, CLIENT, FOLLOWER, LEADER };
struct connection {
  int fd;
  enum kind kind;
  int wants_write, needs_flush;
  struct buffer in, out;
  uint64_t match_index;
};

static int epoll_fd;

static struct connection *add_connection(int fd, enum kind kind) {
  struct connection *conn = calloc(1, sizeof *conn);
  conn->fd = fd;
  conn->kind = kind;
  struct epoll_event event = {.events = EPOLLIN, .data.ptr = conn};
  check(epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0, "epoll_ctl");
  return conn;
}

static void flush(struct connection *conn) {
  if (conn->fd < 0) return;
  while (conn->out.start < conn->out.end) {
    ssize_t sent = send(conn->fd, conn->out.base + conn->out.start, conn->out.end - conn->out.start,
                        MSG_NOSIGNAL | MSG_DONTWAIT);
    if (sent < 0) break;
    consume(&conn->out, (size_t)sent);
  }
  int wants_write = conn->out.start < conn->out.end;
  if (wants_write == conn->wants_write) return;
  struct epoll_event event = {.events = EPOLLIN | (wants_write ? EPOLLOUT : 0), .data.ptr = conn};
  epoll_ctl(epoll_fd, EPOLL_CTL_MOD, conn->fd, &event);
  conn->wants_write = wants_write;
}

// Reads the available input and returns whether the connection is still open.
static int receive(struct connection *conn) {
  char *dest = grow(&conn->in, 65536);
  ssize_t count = recv(conn->fd, dest, 65536, MSG_DONTWAIT);
  conn->in.end -= 65536 - (size_t)(count > 0 ? count : 0);
  return count > 0 || (count < 0 && errno == EAGAIN);
}

static void set_nodelay(int fd) {
  setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
}

// --- Pending writes ---

struct pending { struct connection *connection; uint32_t id; size_t offset; };
static struct pending *pending;  // Indexed by log index, modulo MAX_PENDING.
static char *record_ring;        // A ring buffer of unapplied records.
static size_t ring_offset;
static struct buffer batch;      // The records received in this turn.
static uint32_t batch_count;
static uint64_t last_index, synced_index, commit_index, applied_index;
static struct connection *flush_queue[65536];
static int flush_count;

static void schedule_flush(struct connection *conn) {
  if (conn->needs_flush) return;
  conn->needs_flush = 1;
  flush_queue[flush_count++] = conn;
}

// Copies a batch into the ring buffer and records the offset of each record.
static void store_records(const char *records, size_t count, uint64_t first_index,
                          uint32_t record_count) {
  if (ring_offset + count > RING_BYTES) ring_offset = 0;
  memcpy(record_ring + ring_offset, records, count);
  size_t offset = ring_offset;
  for (uint32_t n = 0; n < record_count; n++) {
    pending[(first_index + n) & (MAX_PENDING - 1)].offset = offset;
    offset += padded(read_u32(record_ring + offset));
  }
  ring_offset += count;
}

static void handle_request(struct connection *conn, const char *body, uint32_t length) {
  uint32_t id = read_u32(body), opcode = read_u32(body + 4), key_bytes = read_u32(body + 8);
  const char *key = body + 12;
  if (opcode == 1) {
    size_t count = RECORD_HEADER_BYTES + length - 12;
    char *record = grow(&batch, padded(count));
    uint32_t header[4] = {(uint32_t)count, 0, key_bytes, (uint32_t)(last_index + 1)};
    memcpy(record, header, sizeof header);
    memcpy(record + RECORD_HEADER_BYTES, key, length - 12);
    memset(record + count, 0, padded(count) - count);
    uint32_t sum = checksum(record + 8, count - 8);
    memcpy(record + 4, &sum, 4);
    last_index++;
    pending[last_index & (MAX_PENDING - 1)].connection = conn;
    pending[last_index & (MAX_PENDING - 1)].id = id;
    batch_count++;
    return;
  }
  struct slot *p = find_slot(key, key_bytes);
  uint32_t header[2] = {4 + p->value_bytes, id};
  char *response = grow(&conn->out, 8 + p->value_bytes);
  memcpy(response, header, 8);
  if (p->value_bytes) memcpy(response + 8, p->value, p->value_bytes);
  schedule_flush(conn);
}

static void handle_requests(struct connection *conn) {
  for (;;) {
    size_t available = conn->in.end - conn->in.start;
    const char *p = conn->in.base + conn->in.start;
    if (available < 16 || available < 4 + (size_t)read_u32(p)) return;
    handle_request(conn, p + 4, read_u32(p));
    consume(&conn->in, 4 + read_u32(p));
  }
}

static void handle_batches(struct connection *conn) {
  while (conn->in.end - conn->in.start >= BATCH_HEADER_BYTES) {
    const char *p = conn->in.base + conn->in.start;
    size_t length = read_u32(p);
    uint32_t count = read_u32(p + 4);
    if (conn->in.end - conn->in.start < BATCH_HEADER_BYTES + length) return;
    memcpy(&commit_index, p + 8, 8);
    const char *records = p + BATCH_HEADER_BYTES;
    for (size_t offset = 0; offset < length; offset += padded(read_u32(records + offset))) {
      const char *record = records + offset;
      errno = EBADMSG;
      check(checksum(record + 8, read_u32(record) - 8) == read_u32(record + 4),
            "record checksum mismatch");
    }
    store_records(records, length, last_index + 1, count);
    memcpy(grow(&batch, length), records, length);
    last_index += count;
    batch_count += count;
    consume(&conn->in, BATCH_HEADER_BYTES + length);
  }
}

static void handle_acks(struct connection *conn) {
  while (conn->in.end - conn->in.start >= 8) {
    memcpy(&conn->match_index, conn->in.base + conn->in.start, 8);
    consume(&conn->in, 8);
  }
}

// --- Event loop ---

static void replicate_batch(struct connection *followers[2]) {
  size_t length = batch.end - batch.start;
  store_records(batch.base + batch.start, length, last_index - batch_count + 1, batch_count);
  for (int f = 0; f < 2; f++) {
    char *dest = grow(&followers[f]->out, BATCH_HEADER_BYTES + length);
    uint32_t header[2] = {(uint32_t)length, batch_count};
    memcpy(dest, header, 8);
    memcpy(dest + 8, &commit_index, 8);
    memcpy(dest + BATCH_HEADER_BYTES, batch.base + batch.start, length);
    flush(followers[f]);
  }
}

static void commit_and_respond(struct connection *followers[2]) {
  uint64_t a = synced_index, b = followers[0]->match_index, c = followers[1]->match_index;
  uint64_t low = a < b ? a : b, high = a < b ? b : a;
  uint64_t quorum_index = c < low ? low : c < high ? c : high;
  while (commit_index < quorum_index) {
    struct pending *p = &pending[++commit_index & (MAX_PENDING - 1)];
    apply(record_ring + p->offset);
    if (p->connection->fd < 0) continue;
    uint32_t response[2] = {4, p->id};
    memcpy(grow(&p->connection->out, 8), response, 8);
    schedule_flush(p->connection);
  }
}

static void end_turn(struct connection *followers[2], struct connection *leader) {
  if (batch_count) {
    if (!leader) replicate_batch(followers);
    write_log(batch.base + batch.start, batch.end - batch.start);
    synced_index = last_index;
    batch.start = batch.end = batch_count = 0;
  }
  if (!leader) {
    commit_and_respond(followers);
  } else {
    static uint64_t acked_index;
    if (synced_index > acked_index) {
      acked_index = synced_index;
      memcpy(grow(&leader->out, 8), &acked_index, 8);
      flush(leader);
    }
    while (applied_index < commit_index && applied_index < last_index) {
      apply(record_ring + pending[++applied_index & (MAX_PENDING - 1)].offset);
    }
  }
  for (int n = 0; n < flush_count; n++) {
    flush_queue[n]->needs_flush = 0;
    flush(flush_queue[n]);
  }
  flush_count = 0;
}

static struct connection *connect_to_follower(int port) {
  struct sockaddr_in address = {
      .sin_family = AF_INET,
      .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
      .sin_port = htons((uint16_t)port)};
  for (;;) {
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(fd, (void *)&address, sizeof address) == 0) {
      set_nodelay(fd);
      return add_connection(fd, FOLLOWER);
    }
    close(fd);
    usleep(20000);
  }
}

// Handles a readable socket. Returns the connection to the leader, or NULL if there is none.
static struct connection *handle_readable(struct connection *conn, int node,
                                          struct connection *leader) {
  if (conn->kind == LISTENER) {
    int fd = accept4(conn->fd, NULL, NULL, SOCK_NONBLOCK);
    if (fd < 0) return leader;
    set_nodelay(fd);
    struct connection *accepted = add_connection(fd, node == 1 ? CLIENT : LEADER);
    return node == 1 ? NULL : accepted;
  }
  if (!receive(conn)) {
    if (conn->kind != CLIENT) exit(0);
    close(conn->fd);
    conn->fd = -1;
    return leader;
  }
  switch (conn->kind) {
    case CLIENT: handle_requests(conn); break;
    case FOLLOWER: handle_acks(conn); break;
    default: handle_batches(conn);
  }
  return leader;
}

static void serve(int node, char **ports) {
  struct connection *leader = NULL, *followers[2] = {NULL, NULL};
  if (node == 1) {
    for (int f = 0; f < 2; f++) followers[f] = connect_to_follower(atoi(ports[1 + f]));
  }
  struct epoll_event events[256];
  for (;;) {
    int count = epoll_wait(epoll_fd, events, 256, -1);
    for (int n = 0; n < count; n++) {
      struct connection *conn = events[n].data.ptr;
      if (conn->fd < 0) continue;
      if (events[n].events & EPOLLOUT) flush(conn);
      if (events[n].events & (EPOLLIN | EPOLLHUP | EPOLLERR)) {
        leader = handle_readable(conn, node, leader);
      }
    }
    if (node == 1 || leader) end_turn(followers, leader);
  }
}

int main(int argc, char **argv) {
  if (argc != 6) {
    fprintf(stderr, "usage: skeleton NODE DIRECTORY PORT1 PORT2 PORT3\n");
    return 2;
  }
  int node = atoi(argv[1]);
  table = calloc(TABLE_SLOTS, sizeof *table);
  record_ring = malloc(RING_BYTES);
  pending = calloc(MAX_PENDING, sizeof *pending);
  open_log(argv[2], node);
  epoll_fd = epoll_create1(0);
  int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
  setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
  struct sockaddr_in address = {.sin_family = AF_INET,
                                .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
                                .sin_port = htons((uint16_t)atoi(argv[2 + node]))};
  check(bind(listener, (void *)&address, sizeof address) == 0, "bind");
  check(listen(listener, 4096) == 0, "listen");
  add_connection(listener, LISTENER);
  serve(node, argv + 3);
}
