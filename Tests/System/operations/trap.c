// A library to preload into kvd. Once the file $TRAP_FILE exists, it deletes the file, and makes
// the node's thread run the instruction that a failed precondition runs.

#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

int epoll_wait(int poller, struct epoll_event *events, int count, int timeout) {
  char thread[16];
  prctl(PR_GET_NAME, thread);
  if (strcmp(thread, "roost-node") == 0 && unlink(getenv("TRAP_FILE")) == 0) __builtin_trap();
  return epoll_pwait(poller, events, count, timeout, NULL);
}
