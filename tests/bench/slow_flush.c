// A stand-in for the flushes of an SD card, for /etc/ld.so.preload: each one takes FLUSH_MICROSECONDS longer.
// Reads and writes stay fast. Programs that bypass the C library, such as dockerd, are not slowed.
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

static int flush(long call, int descriptor) {
    usleep(FLUSH_MICROSECONDS);
    return (int)syscall(call, descriptor);
}

int fsync(int descriptor) { return flush(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return flush(SYS_fdatasync, descriptor); }
int syncfs(int descriptor) { return flush(SYS_syncfs, descriptor); }
void sync() { flush(SYS_sync, 0); }
