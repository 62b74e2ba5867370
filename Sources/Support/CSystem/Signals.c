// Signal handling that needs `siginfo_t` or `fork`, which Swift can't use portably.

#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include "RoostCSystem.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <sys/socket.h>
#include <unistd.h>

static void (*volatile handlers[NSIG])(int number, int sender);

static void call_handler(int number, siginfo_t *info, void *context) {
  (void)context;
  int saved_error = errno, sender = info->si_pid;
#ifdef __linux__
  // A sender outside this PID namespace, such as `docker kill`, also has the ID 0.
  if (sender == 0 && info->si_code != SI_KERNEL) sender = -1;
#endif
  handlers[number](number, sender);
  errno = saved_error;
}

void roost_catch_signal(int number, void (*handler)(int number, int sender)) {
  handlers[number] = handler;
  struct sigaction action = {.sa_flags = SA_SIGINFO | SA_RESTART};
  action.sa_sigaction = call_handler;
  sigemptyset(&action.sa_mask);
  sigaction(number, &action, NULL);
}

static int observer_socket;

static void report_signal(int number, int sender) {
  uint64_t report = (uint64_t)(uint32_t)sender << 32 | (uint32_t)number;
  if (write(observer_socket, &report, sizeof report) < 0) _exit(0);
}

int roost_fork_observer(const int *signals, int count, int *process) {
  int ends[2];
  if (socketpair(AF_UNIX, SOCK_STREAM, 0, ends) != 0) return -1;
  fcntl(ends[0], F_SETFD, FD_CLOEXEC);
  // Signals stay pending until the child has its handlers.
  sigset_t blocked, previous;
  sigfillset(&blocked);
  pthread_sigmask(SIG_SETMASK, &blocked, &previous);
  *process = fork();
  if (*process == 0) {
    // Only async-signal-safe calls are allowed here.
    close(ends[0]);
    observer_socket = ends[1];
    for (int index = 0; index < count; index++) {
      roost_catch_signal(signals[index], report_signal);
      sigdelset(&blocked, signals[index]);
    }
    sigprocmask(SIG_SETMASK, &blocked, NULL);
    char byte;
    _exit(read(observer_socket, &byte, 1) != 0);
  }
  int saved_error = errno;
  pthread_sigmask(SIG_SETMASK, &previous, NULL);
  close(ends[1]);
  if (*process > 0) return ends[0];
  close(ends[0]);
  errno = saved_error;
  return -1;
}
