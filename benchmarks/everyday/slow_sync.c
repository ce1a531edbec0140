/* A library for LD_PRELOAD that delays each sync by DELAY_US microseconds, as a network disk does. */

#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int descriptor) {
    if (DELAY_US) usleep(DELAY_US);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
