// Runs one thread of all processes at a time. Whenever it would block, the seed chooses the next one. When none can
// run, the clock jumps to the earliest deadline.

#include "kernel.h"
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <spawn.h>
#include <stdarg.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>

// An inherited epoll instance that contains those of all waiting threads, so that any process can tell which are ready.
#define ALL_POLLS 1000
#define POLLING ((const void *)1)
// 2027-01-15, in seconds since 1970.
#define START_S 1800000000LL
// Programs subtract from the monotonic clock, so it does not start at 0.
#define UPTIME_NS (1000000 * SECOND)
// What a turn costs. Otherwise a thread that waits by yielding would stop the clock.
#define TURN_NS (5 * US)
// One of this many wake-ups also ends the turn of the thread that causes it.
#define PREEMPT_ONE_IN 16

#define EACH_THREAD(one) \
    for (struct thread *one = kernel->threads; one < kernel->threads + kernel->slots; one++) if (one->process)

struct kernel *kernel;
int host;
static __thread struct thread *self;
static pthread_key_t thread_end;

static void die(const char *what) {
    perror(what);
    _exit(70);
}

// SplitMix64.
uint64_t next_random(void) {
    uint64_t z = kernel->random += 0x9e3779b97f4a7c15;
    z = (z ^ z >> 30) * 0xbf58476d1ce4e5b9;
    z = (z ^ z >> 27) * 0x94d049bb133111eb;
    return z ^ z >> 31;
}

static void give(uint32_t *flag) {
    __atomic_store_n(flag, 1, __ATOMIC_SEQ_CST);
    REAL(syscall)(SYS_futex, flag, FUTEX_WAKE, 1);
}

static void take(uint32_t *flag) {
    while (!__atomic_exchange_n(flag, 0, __ATOMIC_SEQ_CST)) REAL(syscall)(SYS_futex, flag, FUTEX_WAIT, 0, NULL);
}

static void wake(struct thread *thread) {
    thread->due_ns = 0;
    thread->awaits = NULL;
}

static struct thread *choose(void) {
    static struct epoll_event ready[THREADS_MAX];
    for (int n = REAL(epoll_wait)(ALL_POLLS, ready, THREADS_MAX, 0); n-- > 0;) {
        struct thread *thread = &kernel->threads[ready[n].data.u32];
        if (thread->awaits == POLLING) wake(thread);
    }
    kernel->now_ns += TURN_NS;
    struct thread *chosen = NULL, *earliest = NULL;
    int due = 0;
    EACH_THREAD(one) {
        if (one->stopped) continue;
        if (one->due_ns <= kernel->now_ns && next_random() % ++due == 0) chosen = one;
        if (!earliest || one->due_ns < earliest->due_ns) earliest = one;
    }
    if (chosen) return chosen;
    if (!earliest || earliest->due_ns == NEVER) die("all threads wait for ever");
    kernel->now_ns = earliest->due_ns;
    return earliest;
}

// Returns once Linux has closed the files of the process.
static void await_end(pid_t process) {
    struct pollfd end = {REAL(syscall)(SYS_pidfd_open, process, 0), POLLIN, 0};
    if (end.fd < 0 || poll(&end, 1, -1) < 0) die("cannot wait for a process");
    close(end.fd);
}

static void await_turn(void) {
    take(&self->turn);
    if (!kernel->ending_process) return;
    if (!kernel->ending_thread) await_end(kernel->ending_process);
    else while (tgkill(kernel->ending_process, kernel->ending_thread, 0) == 0) REAL(sched_yield)();
    kernel->ending_process = 0;
}

static void end_by_signal(int signal);

static void deliver(int signal) {
    struct sigaction action;
    sigaction(signal, NULL, &action);
    if (action.sa_handler == SIG_DFL) end_by_signal(signal);
    raise(signal);
}

// Returns whether the wait ended early.
static bool block(const void *awaits, int64_t due_ns) {
    self->awaits = awaits;
    self->due_ns = due_ns;
    struct thread *next = choose();
    if (next != self) {
        give(&next->turn);
        await_turn();
    }
    bool early = !self->awaits;
    wake(self);
    if (self->signal) deliver(self->signal);
    self->signal = 0;
    return early;
}

void pass(int64_t ns) { block(NULL, kernel->now_ns + ns); }

static int64_t nanoseconds(const struct timespec *time) {
    return time->tv_sec < NEVER / 2 / SECOND ? time->tv_sec * SECOND + time->tv_nsec : NEVER / 2;
}

// Threads and processes

static struct thread *new_thread(void) {
    uint32_t slot = 0;
    while (kernel->threads[slot].process) if (++slot == THREADS_MAX) die("too many threads");
    if (slot == kernel->slots) kernel->slots++;
    kernel->threads[slot] = (struct thread){.process = getpid()};
    return &kernel->threads[slot];
}

static void leave(pid_t thread) {
    kernel->ending_process = self->process;
    kernel->ending_thread = thread;
    EACH_THREAD(one) if (thread ? one == self : one->process == kernel->ending_process) one->process = 0;
    give(&choose()->turn);
}

// Other destructors of the thread may still need a turn, so this one asks for more rounds first.
static void end_thread(void *round) {
    if ((intptr_t)round < 4) pthread_setspecific(thread_end, (char *)round + 1);
    else leave(gettid());
}

static void end_process(void) { leave(0); }

static void end_by_signal(int signal) {
    leave(0);
    _exit(128 + signal);
}

// A switch between threads is several times faster on one core. Programs also see the same number of cores everywhere.
static void stay_on_core(int number) {
    cpu_set_t allowed, one = {0};
    sched_getaffinity(0, sizeof allowed, &allowed);
    number %= CPU_COUNT(&allowed);
    for (int core = 0; number >= 0; core++) if (CPU_ISSET(core, &allowed) && number-- == 0) CPU_SET(core, &one);
    sched_setaffinity(0, sizeof one, &one);
    // The thread that gets the turn does not preempt the one that is about to wait anyway.
    sched_setscheduler(0, SCHED_BATCH, &(struct sched_param){0});
}

__attribute__((constructor)) static void begin_process(void) {
    int file = open("kernel", O_RDWR | O_CREAT, 0600);
    if (ftruncate(file, sizeof *kernel)) die("cannot create the shared state");
    kernel = mmap(NULL, sizeof *kernel, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    pthread_key_create(&thread_end, end_thread);
    self = new_thread();
    if (self == kernel->threads) {
        kernel->random = strtoull(getenv("SIM_SEED"), NULL, 10);
        dup2(epoll_create1(EPOLL_CLOEXEC), ALL_POLLS);
        return stay_on_core(atoi(getenv("SIM_CORE")));
    }
    host = atoi(getenv("SIM_HOST"));
    atexit(end_process);
    signal(SIGABRT, end_by_signal);
    signal(SIGSEGV, end_by_signal);
    give(&kernel->spawned);
    await_turn();
}

int posix_spawnp(pid_t *child, const char *file, const posix_spawn_file_actions_t *actions,
                 const posix_spawnattr_t *attributes, char *const arguments[], char *const variables[]) {
    int error = REAL(posix_spawnp)(child, file, actions, attributes, arguments, variables);
    if (!error) take(&kernel->spawned);
    return error;
}

int kill(pid_t process, int signal) {
    EACH_THREAD(one) {
        if (one->process != process) continue;
        if (signal == SIGKILL) one->process = 0;
        else if (signal == SIGSTOP || signal == SIGCONT) one->stopped = signal == SIGSTOP;
        else {
            one->signal = signal;
            if (one->awaits) wake(one);
            break;
        }
    }
    if (signal == SIGKILL && REAL(kill)(process, signal) == 0) await_end(process);
    return 0;
}

struct start {
    struct thread *thread;
    void *(*function)(void *), *argument;
};

static void *begin_thread(void *given) {
    struct start start = *(struct start *)given;
    self = start.thread;
    await_turn();
    free(given);
    pthread_setspecific(thread_end, (void *)1);
    return start.function(start.argument);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*function)(void *), void *argument) {
    struct start *start = malloc(sizeof *start);
    *start = (struct start){new_thread(), function, argument};
    if ((errno = REAL(pthread_create)(thread, attributes, begin_thread, start))) die("cannot create a thread");
    return 0;
}

int pthread_join(pthread_t thread, void **result) {
    int error;
    while ((error = pthread_tryjoin_np(thread, result)) == EBUSY) pass(MS);
    return error;
}

// Waiting

static long futex(uint32_t *address, int operation, uint32_t value, const struct timespec *timeout) {
    if (operation == FUTEX_WAKE) {
        uint32_t woken = 0;
        EACH_THREAD(one) if (woken < value && one->process == self->process && one->awaits == address) wake(one), woken++;
        if (next_random() % PREEMPT_ONE_IN == 0) pass(0);
        return woken;
    }
    if (operation != FUTEX_WAIT && operation != FUTEX_WAIT_BITSET) die("unknown futex operation");
    if (*address != value) return failure(EAGAIN);
    int64_t origin_ns = operation == FUTEX_WAIT ? kernel->now_ns : -UPTIME_NS;
    return block(address, timeout ? origin_ns + nanoseconds(timeout) : NEVER) ? 0 : failure(ETIMEDOUT);
}

int epoll_wait(int poll, struct epoll_event *events, int events_max, int timeout_ms) {
    int64_t due_ns = timeout_ms < 0 ? NEVER : kernel->now_ns + timeout_ms * MS;
    for (;;) {
        int ready = REAL(epoll_wait)(poll, events, events_max, 0);
        if (ready || kernel->now_ns >= due_ns) return ready;
        struct epoll_event once = {EPOLLIN | EPOLLONESHOT, {.u32 = self - kernel->threads}};
        if (epoll_ctl(ALL_POLLS, EPOLL_CTL_MOD, poll, &once)) epoll_ctl(ALL_POLLS, EPOLL_CTL_ADD, poll, &once);
        block(POLLING, due_ns);
    }
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    block(NULL, (flags & TIMER_ABSTIME ? -UPTIME_NS : kernel->now_ns) + nanoseconds(time));
    return 0;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    return clock_nanosleep(CLOCK_MONOTONIC, 0, time, left);
}

int sched_yield(void) {
    pass(10 * TURN_NS);
    return 0;
}

// Time and chance

int clock_gettime(clockid_t clock, struct timespec *time) {
    int64_t origin_ns = clock == CLOCK_REALTIME ? START_S * SECOND + kernel->hosts[host].clock_offset_ms * MS : UPTIME_NS;
    int64_t ns = origin_ns + ++kernel->now_ns;
    *time = (struct timespec){ns / SECOND, ns % SECOND};
    return 0;
}

ssize_t getrandom(void *bytes, size_t length, unsigned flags) {
    for (size_t at = 0; at < length; at++) ((uint8_t *)bytes)[at] = next_random();
    return length;
}

long syscall(long number, ...) {
    va_list given;
    long a[6];
    va_start(given, number);
    for (int n = 0; n < 6; n++) a[n] = va_arg(given, long);
    va_end(given);
    if (number == SYS_futex) return futex((void *)a[0], a[1] & FUTEX_CMD_MASK, a[2], (void *)a[3]);
    if (number == SYS_getrandom) return getrandom((void *)a[0], a[1], a[2]);
    return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
