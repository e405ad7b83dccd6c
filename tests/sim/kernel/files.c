// Disks that are slow, fill up, and know what was not synced. `undo/INODE` contains what each write replaced;
// host.rs puts parts of that back when the power fails. Names and truncations are durable at once.

#include "kernel.h"
#include <stdarg.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#define DISK_BYTES (1LL << 32)

// With length 0, it says that the entries before `offset` in the same file were synced.
struct undo {
    uint64_t offset, length, size_before;
    char replaced[];
};

static char *undo_path(const struct stat *file) {
    static char path[32];
    sprintf(path, "undo/%lu", file->st_ino);
    return path;
}

// A negative offset means the position of the descriptor.
static int before_write(int descriptor, off_t offset, size_t length) {
    struct stat file;
    char path[32];
    if (!host || !length || fstat(descriptor, &file) || !S_ISREG(file.st_mode)) return 0;
    if (offset < 0) offset = fcntl(descriptor, F_GETFL) & O_APPEND ? file.st_size : lseek(descriptor, 0, SEEK_CUR);
    if (offset + (off_t)length - file.st_size > DISK_BYTES - kernel->hosts[host].used_bytes) return failure(ENOSPC);
    struct undo *undo = calloc(1, sizeof *undo + length);
    *undo = (struct undo){offset, length, file.st_size};
    sprintf(path, "/proc/self/fd/%d", descriptor);
    int readable = open(path, O_RDONLY), log = open(undo_path(&file), O_WRONLY | O_CREAT | O_APPEND, 0600);
    if (pread(readable, undo->replaced, length, offset) < 0 || REAL(write)(log, undo, sizeof *undo + length) < 0) abort();
    free(undo);
    return close(readable) | close(log);
}

// All processes share one log. Each line begins with the simulated time and the host.
static ssize_t write_log(const char *text, size_t length) {
    static bool in_line;
    const char *end = memchr(text, '\n', length);
    if (!in_line) dprintf(STDERR_FILENO, "%11.6f %3d  ", (double)kernel->now_ns / SECOND, host);
    in_line = !end;
    return REAL(write)(STDERR_FILENO, text, end ? (size_t)(end + 1 - text) : length);
}

ssize_t write(int descriptor, const void *bytes, size_t length) {
    if (descriptor == STDERR_FILENO) return write_log(bytes, length);
    return before_write(descriptor, -1, length) ?: REAL(write)(descriptor, bytes, length);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    return before_write(descriptor, offset, length) ?: REAL(pwrite64)(descriptor, bytes, length, offset);
}

// Does not cover writes that arrive while it runs.
int fsync(int descriptor) {
    struct stat file;
    if (!host) return 0;
    if (fstat(descriptor, &file)) return -1;
    int log = open(undo_path(&file), O_WRONLY | O_CREAT | O_APPEND, 0600);
    struct undo synced = {.offset = lseek(log, 0, SEEK_END)};
    int64_t *stall = &kernel->hosts[host].stall_at_sync;
    if (*stall > 0 && --*stall == 0) *stall = STALLED;
    while (*stall == STALLED) pass(20 * MS);
    int64_t mean_us = kernel->hosts[host].sync_us;
    pass((mean_us / 2 + next_random() % (mean_us + 1)) * US);
    if (REAL(write)(log, &synced, sizeof synced) < 0) abort();
    return close(log);
}

int fdatasync(int descriptor) { return fsync(descriptor); }

int statvfs(const char *path, struct statvfs *space) {
    fsblkcnt_t free = DISK_BYTES - kernel->hosts[host].used_bytes;
    *space = (struct statvfs){.f_bsize = 1, .f_frsize = 1, .f_blocks = DISK_BYTES, .f_bfree = free, .f_bavail = free};
    return 0;
}

// `/etc` is in the directory of the simulation.
int open64(const char *path, int flags, ...) {
    va_list given;
    va_start(given, flags);
    mode_t mode = va_arg(given, mode_t);
    va_end(given);
    return open(path + (strncmp(path, "/etc/", 5) == 0), flags, mode);
}
