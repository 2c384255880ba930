// Refuses each io_uring after the first RING_COUNT, like a kernel that counts rings as locked memory.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>

long syscall(long call, long a, long b, long c, long d, long e, long f) {
    static _Atomic int count;
    if (call == SYS_io_uring_setup && count++ >= atoi(getenv("RING_COUNT"))) {
        errno = ENOMEM;
        return -1;
    }
    long (*next)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    return next(call, a, b, c, d, e, f);
}
