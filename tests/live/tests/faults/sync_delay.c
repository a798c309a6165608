/* Preloaded into a server: delays each sync by the milliseconds written in the file that SYNC_DELAY_FILE names. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static long delay_ms(void) {
    long delay = 0;
    FILE *file = fopen(getenv("SYNC_DELAY_FILE"), "r");
    if (file) {
        if (fscanf(file, "%ld", &delay) != 1) delay = 0;
        fclose(file);
    }
    return delay;
}

static int delayed(const char *name, int fd) {
    const struct timespec step = {.tv_nsec = 50 * 1000 * 1000};
    for (long waited = 0; waited < delay_ms(); waited += 50) nanosleep(&step, NULL);
    return ((int (*)(int))dlsym(RTLD_NEXT, name))(fd);
}

int fsync(int fd) { return delayed("fsync", fd); }
int fdatasync(int fd) { return delayed("fdatasync", fd); }
