// A library that replaces the parts of libc through which chance enters a process: threads, clocks, random numbers,
// sockets and syncs. It is preloaded into every process of a simulation, and knows nothing about Pilothouse.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define THREADS_MAX 1024
#define US 1000LL
#define MS (1000 * US)
#define SECOND (1000 * MS)
#define NEVER INT64_MAX
#define STALLED -1

// The function of libc that one of this library replaces.
#define REAL(name) ({ static typeof(&name) found; found ?: (found = dlsym(RTLD_NEXT, #name)); })

// Written by host.rs.
struct host {
    int64_t clock_offset_ms, sync_us, used_bytes;
    // Counts the syncs down to the one that stalls. From then on it is STALLED, until the test sets it to 0.
    int64_t stall_at_sync;
};

struct thread {
    // A futex: set when it is this thread's turn.
    uint32_t turn;
    // 0: the slot is free.
    pid_t process;
    // It can run from this time on.
    int64_t due_ns;
    // What ends its wait early: the address of a futex, or POLLING.
    const void *awaits;
    int signal;
    bool stopped;
};

// Shared by all processes. It needs no lock, because only one thread of them runs at a time.
struct kernel {
    struct host hosts[256];
    int64_t now_ns;
    uint64_t random;
    uint32_t ports, spawned, slots;
    // A thread that gave up its last turn, but may not have ended yet. Thread 0 means the whole process.
    pid_t ending_process, ending_thread;
    struct thread threads[THREADS_MAX];
};

#pragma GCC visibility push(hidden)
extern struct kernel *kernel;
// The last byte of this process's address. The test itself is host 0.
extern int host;

uint64_t next_random(void);
// Lets other threads run for this time.
void pass(int64_t ns);
#pragma GCC visibility pop

static inline int failure(int code) {
    errno = code;
    return -1;
}
