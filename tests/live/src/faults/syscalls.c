/* Preloaded into a server to inject faults into its system calls. syscalls.rs sets them. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

struct faults { int64_t sync_delay_ms, io_errors, clock_offset_s; };

static const struct faults none;
/* A mapping, because the server may have no file descriptor left with which to read a file. */
static const volatile struct faults *faults = &none;
static int (*real_clock_gettime)(clockid_t, struct timespec *);

[[gnu::constructor]] static void map_faults() {
    int fd = open(getenv("SYSCALL_FAULTS"), O_RDONLY);
    void *mapping = mmap(nullptr, sizeof none, PROT_READ, MAP_SHARED, fd, 0);
    if (mapping == MAP_FAILED) abort();
    close(fd);
    faults = mapping;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

/* Sockets and the server's log keep working. */
static bool fails(int fd) {
    struct stat file;
    if (!faults->io_errors || fd <= STDERR_FILENO || fstat(fd, &file) != 0) return false;
    /* An eventfd can have the mode of a regular file, but its file system has no blocks. */
    struct statfs system;
    if (fstatfs(fd, &system) != 0 || system.f_blocks == 0) return false;
    if (!S_ISREG(file.st_mode) && !S_ISDIR(file.st_mode)) return false;
    errno = EIO;
    return true;
}

static int sync_with(long call, int fd) {
    const struct timespec step = {.tv_nsec = 50'000'000};
    for (int64_t waited = 0; waited < faults->sync_delay_ms; waited += 50) nanosleep(&step, nullptr);
    return fails(fd) ? -1 : syscall(call, fd);
}

int fsync(int fd) { return sync_with(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_with(SYS_fdatasync, fd); }

ssize_t write(int fd, const void *bytes, size_t count) { return fails(fd) ? -1 : syscall(SYS_write, fd, bytes, count); }
ssize_t writev(int fd, const struct iovec *parts, int count) { return fails(fd) ? -1 : syscall(SYS_writev, fd, parts, count); }

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    return fails(fd) ? -1 : syscall(SYS_pwrite64, fd, bytes, count, offset);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_clock_gettime ? real_clock_gettime(clock, time) : syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += faults->clock_offset_s;
    return result;
}
