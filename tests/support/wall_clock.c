/* Preloaded, this lets a test step the wall clock of its own processes. The file that CLOCK_OFFSET_FILE names holds the
   offset in seconds. Unlike libfaketime, it also imitates what a step does to a wait that is in progress. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offset;

__attribute__((constructor)) static void map_offset(void) {
    int file = open(getenv("CLOCK_OFFSET_FILE"), O_RDONLY);
    offset = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && offset) time->tv_sec += *offset;
    return result;
}

/* As in the kernel, the deadline stays a time of the wall clock when that clock is set. */
int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    for (struct timespec time;;) {
        clock_gettime(CLOCK_REALTIME, &time);
        double left = deadline->tv_sec - time.tv_sec + (deadline->tv_nsec - time.tv_nsec) / 1e9;
        clock_gettime(CLOCK_MONOTONIC, &time);
        time.tv_nsec += left < 0 ? 0 : left > 0.02 ? 2e7 : left * 1e9;
        time.tv_sec += time.tv_nsec / 1000000000;
        time.tv_nsec %= 1000000000;
        int result = sem_clockwait(semaphore, CLOCK_MONOTONIC, &time);
        if (!result || errno != ETIMEDOUT || left <= 0) return result;
    }
}
