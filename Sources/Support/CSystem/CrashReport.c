// Prints a backtrace when the process crashes. The report has only code addresses and symbol names.
//
// Swift's own crash handler doesn't suit a packaged server. It needs a 10 MB helper program, and
// prints the registers unless an environment variable says otherwise. It also expects the fault to
// repeat when it returns, so the process survives a signal from another process.

#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif

#include "RoostCSystem.h"

#ifdef __linux__

#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <unwind.h>

enum { MAX_FRAME_COUNT = 64, TIMEOUT_SECONDS = 1 };

static const char *const signal_names[NSIG] = {
  [SIGABRT] = "SIGABRT", [SIGBUS] = "SIGBUS",   [SIGFPE] = "SIGFPE",   [SIGILL] = "SIGILL",
  [SIGQUIT] = "SIGQUIT", [SIGSEGV] = "SIGSEGV", [SIGTRAP] = "SIGTRAP",
};

/// The executable's file, or null. It has the symbol table, which the loader doesn't map.
static const char *executable_file;
/// The signal that is being reported, or 0.
static atomic_int fatal_signal;

/// Returns the name of the executable's function that contains `offset`, or null.
static const char *function_name(uintptr_t offset) {
  if (!executable_file) return NULL;
  const ElfW(Ehdr) *header = (const void *)executable_file;
  const ElfW(Shdr) *sections = (const void *)(executable_file + header->e_shoff);
  for (const ElfW(Shdr) *table = sections; table < sections + header->e_shnum; table++) {
    if (table->sh_type != SHT_SYMTAB) continue;
    const ElfW(Sym) *symbols = (const void *)(executable_file + table->sh_offset);
    const char *names = executable_file + sections[table->sh_link].sh_offset;
    for (size_t index = 0; index < table->sh_size / sizeof *symbols; index++) {
      const ElfW(Sym) *symbol = &symbols[index];
      if (ELF64_ST_TYPE(symbol->st_info) != STT_FUNC) continue;
      if (offset - symbol->st_value < symbol->st_size) return names + symbol->st_name;
    }
  }
  return NULL;
}

/// Writes a line in one call, so that the log messages of other threads can't split it. The newline
/// replaces the null terminator.
static void print_line(char *line) {
  size_t length = strlen(line);
  line[length] = '\n';
  (void)!write(STDERR_FILENO, line, length + 1);
}

/// Prints an address as an offset in its file, which is what `llvm-symbolizer` takes.
///
/// Names stay mangled because the demangler allocates, and the heap may be locked or corrupt.
static void print_frame(int number, uintptr_t address) {
  Dl_info executable = {0}, object = {0};
  dladdr(&executable_file, &executable);
  dladdr((void *)address, &object);
  uintptr_t offset = address - (uintptr_t)object.dli_fbase;
  const char *name = object.dli_fbase == executable.dli_fbase ? function_name(offset) : NULL;
  if (!name) name = object.dli_fname ? object.dli_fname : "?";
  char line[1024];
  snprintf(line, sizeof line, "  #%d 0x%zx %s", number, (size_t)offset, name);
  print_line(line);
}

static _Unwind_Reason_Code visit_frame(struct _Unwind_Context *context, void *argument) {
  int *count = argument, is_interrupted = 0;
  uintptr_t address = _Unwind_GetIPInfo(context, &is_interrupted);
  // The frames before the interrupted one belong to the handler.
  if (*count == 0 && !is_interrupted) return _URC_NO_REASON;
  if (address == 0) return _URC_END_OF_STACK;
  // A return address follows its call, and may belong to another line or function.
  print_frame(*count, is_interrupted ? address : address - 1);
  return ++*count < MAX_FRAME_COUNT ? _URC_NO_REASON : _URC_END_OF_STACK;
}

static void unblock(int number) {
  sigset_t set;
  sigemptyset(&set);
  sigaddset(&set, number);
  pthread_sigmask(SIG_UNBLOCK, &set, NULL);
}

/// Ends the process with the signal that is being reported.
static void terminate(int ignored) {
  (void)ignored;
  int number = fatal_signal;
  signal(number, SIG_DFL);
  unblock(number);
  raise(number);
  // The kernel discards that signal if this is a container's first process.
  _exit(128 + number);
}

static void report_crash(int number) {
  // Only the first thread to crash reports.
  int none = 0;
  if (!atomic_compare_exchange_strong(&fatal_signal, &none, number)) {
    for (;;) pause();
  }
  // The log's reader may have stalled, or another thread may hold the loader's lock.
  signal(SIGALRM, terminate);
  unblock(SIGALRM);
  alarm(TIMEOUT_SECONDS);

  char line[64];
  snprintf(line, sizeof line, "fatal signal %s; backtrace:", signal_names[number]);
  print_line(line);
  int count = 0;
  _Unwind_Backtrace(visit_frame, &count);
  terminate(0);
}

void roost_report_crashes(void) {
  // A crashing process may be out of descriptors. The mapping takes no memory until it is read.
  int file = open("/proc/self/exe", O_RDONLY | O_CLOEXEC);
  if (file >= 0) {
    void *bytes = mmap(NULL, (size_t)lseek(file, 0, SEEK_END), PROT_READ, MAP_PRIVATE, file, 0);
    if (bytes != MAP_FAILED) executable_file = bytes;
    close(file);
  }
  // With these signals blocked, a fault in the handler kills the process. So does a stack overflow,
  // without a report, because the threads have no alternate stacks.
  struct sigaction action = {.sa_handler = report_crash};
  sigfillset(&action.sa_mask);
  for (int number = 1; number < NSIG; number++) {
    if (signal_names[number]) sigaction(number, &action, NULL);
  }
}

#else

// macOS writes its own crash reports.
void roost_report_crashes(void) {}

#endif
