// Lets a thread run the Swift concurrency jobs that it would otherwise send to the global executor.
//
// A task executor preference isn't enough to keep a test on one thread, because unstructured tasks
// don't inherit it. Other threads are unaffected.

#ifndef ROOST_CJOBHOOK_H
#define ROOST_CJOBHOOK_H

#include <stdbool.h>
#include <stdint.h>

/// Takes ownership of `job` and returns true, or returns false to leave it to the global executor.
typedef bool (*roost_job_handler)(void *context, uintptr_t job);

/// Passes the calling thread's global jobs to `handler`, or stops doing so if it is null.
void roost_intercept_jobs(roost_job_handler handler, void *context);

/// Runs an intercepted job as the global executor would.
void roost_run_job(uintptr_t job);

#endif
