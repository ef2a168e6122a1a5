/* Preloaded into a server by disk_faults.rs. Each file in $FAULT_DIR switches on one fault and holds "<number> <part of a path>". */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* The number of a fault that applies to a path, or 0. */
static long fault(const char *name, const char *path, int once) {
    char file[512], text[128] = "", *part;
    snprintf(file, sizeof file, "%s/%s", getenv("FAULT_DIR"), name);
    int saved = errno, fd = open(file, O_RDONLY);
    errno = saved;
    if (fd < 0) return 0;
    ssize_t length = read(fd, text, sizeof text - 1);
    close(fd);
    long number = strtol(text, &part, 10);
    return length > 0 && strstr(path, part + 1) && (!once || unlink(file) == 0) ? number : 0;
}

int fsync(int fd) {
    char link[64], path[512] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) return -1;
    for (long waited = 0; waited < fault("slow", path, 0); waited += 50) usleep(50000);
    long error = fault("lose-once", path, 1);
    if (error) {
        /* As Linux does: the pages are dropped, and the next fsync succeeds. */
        off_t size = lseek(fd, 0, SEEK_END);
        if (ftruncate(fd, 0) || ftruncate(fd, size)) abort();
    }
    if (error || (error = fault("fail", path, 0)) || (error = fault("fail-once", path, 1))) {
        errno = error;
        return -1;
    }
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) { return fsync(fd); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += fault("clock", "", 0);
    return result;
}
