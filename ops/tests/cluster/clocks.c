/* Preloaded, it sets one process's wall clock back by as many days as the file "days-behind" has bytes and as many
   seconds as "seconds-behind" has, and forward by as many years as "years-ahead" has. */
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t id, struct timespec *time) {
    struct stat file;
    int result = syscall(SYS_clock_gettime, id, time);
    if (result == 0 && id == CLOCK_REALTIME && stat("days-behind", &file) == 0)
        time->tv_sec -= file.st_size * 86400;
    if (result == 0 && id == CLOCK_REALTIME && stat("seconds-behind", &file) == 0)
        time->tv_sec -= file.st_size;
    if (result == 0 && id == CLOCK_REALTIME && stat("years-ahead", &file) == 0)
        time->tv_sec += file.st_size * 365 * 86400;
    return result;
}
