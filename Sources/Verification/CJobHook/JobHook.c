#include "RoostCJobHook.h"

#include <pthread.h>

// These declarations mirror swift/Runtime/Concurrency.h. They use Swift's calling convention, so
// they can't be imported into Swift.
#define SWIFT_CALL __attribute__((swiftcall))
typedef SWIFT_CALL void (*enqueue_function)(void *job);
typedef SWIFT_CALL void (*enqueue_hook)(void *job, enqueue_function original);
extern enqueue_hook swift_task_enqueueGlobal_hook;
extern SWIFT_CALL void swift_job_run(void *job, void *executor, void *executor_witness_table);

static enqueue_hook previous_hook;
static _Thread_local roost_job_handler thread_handler;
static _Thread_local void *thread_context;

static SWIFT_CALL void enqueue(void *job, enqueue_function original) {
  if (thread_handler && thread_handler(thread_context, (uintptr_t)job)) return;
  if (previous_hook) {
    previous_hook(job, original);
  } else {
    original(job);
  }
}

static void install_hook(void) {
  previous_hook = swift_task_enqueueGlobal_hook;
  __atomic_store_n(&swift_task_enqueueGlobal_hook, enqueue, __ATOMIC_RELEASE);
}

void roost_intercept_jobs(roost_job_handler handler, void *context) {
  static pthread_once_t once = PTHREAD_ONCE_INIT;
  pthread_once(&once, install_hook);
  thread_handler = handler;
  thread_context = context;
}

// A null executor is the generic one, on which code without actor isolation runs.
void roost_run_job(uintptr_t job) { swift_job_run((void *)job, 0, 0); }
