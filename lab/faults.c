/* Preloaded into every process of a lab node, to give it a wrong clock or a bad disk. See faults.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ({ static __typeof__(&name) real; real ? real : (real = dlsym(RTLD_NEXT, #name)); })

struct faults { int64_t clock_s, sync_ms, is_hung, is_full; };
static const struct faults none;
static const volatile struct faults *faults = &none;

__attribute__((constructor)) static void load(void) {
    int fd = open("/etc/kvorum-lab-faults", O_RDONLY | O_CLOEXEC);
    if (fd < 0) return;
    void *shared = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, fd, 0);
    if (shared != MAP_FAILED) faults = shared;
    close(fd);
}

/* The disk. Logs are exempt, because a real host has a journal daemon in between. */

static int is_on_disk(int fd) {
    char link[32], path[16] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && !strncmp(path, "/var/lib/", 9);
}

static void wait_for_disk(int fd, int64_t delay_ms) {
    if (!(delay_ms || faults->is_hung) || !is_on_disk(fd)) return;
    struct timespec left = {delay_ms / 1000, delay_ms % 1000 * 1000000};
    while (nanosleep(&left, &left)) {}
    while (faults->is_hung) usleep(20000);
}

static int lacks_space(int fd, off64_t end) {
    struct stat64 status;
    return faults->is_full && is_on_disk(fd) && !fstat64(fd, &status) && end > status.st_size && (errno = ENOSPC);
}

int fsync(int fd) { wait_for_disk(fd, faults->sync_ms); return REAL(fsync)(fd); }
int fdatasync(int fd) { wait_for_disk(fd, faults->sync_ms); return REAL(fdatasync)(fd); }

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t at) {
    wait_for_disk(fd, 0);
    return lacks_space(fd, at + size) ? -1 : REAL(pwrite64)(fd, data, size, at);
}

ssize_t write(int fd, const void *data, size_t size) {
    int is_refused = faults->is_full && is_on_disk(fd) && lacks_space(fd, lseek64(fd, 0, SEEK_CUR) + size);
    return is_refused ? -1 : REAL(write)(fd, data, size);
}

int posix_fallocate64(int fd, off64_t at, off64_t size) {
    return lacks_space(fd, at + size) ? ENOSPC : REAL(posix_fallocate64)(fd, at, size);
}

/* The clock. The kernel keeps the right time, so deadlines on the wall clock are shifted back. */

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = REAL(clock_gettime)(clock, now);
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) now->tv_sec += faults->clock_s;
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    int result = REAL(gettimeofday)(now, zone);
    now->tv_sec += faults->clock_s;
    return result;
}

time_t time(time_t *copy) {
    time_t now = REAL(time)(NULL) + faults->clock_s;
    return copy ? *copy = now : now;
}

/* Setting a clock marks it as not synchronized. */
int adjtimex(struct timex *state) { return faults->clock_s ? TIME_ERROR : REAL(adjtimex)(state); }

/* No monotonic clock reaches a billion seconds. */
#define SHIFTED(at) (&(struct timespec){(at)->tv_sec - ((at)->tv_sec > 1000000000 ? faults->clock_s : 0), (at)->tv_nsec})

int sem_timedwait(sem_t *semaphore, const struct timespec *at) { return REAL(sem_timedwait)(semaphore, SHIFTED(at)); }

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *at) {
    return REAL(pthread_cond_timedwait)(condition, mutex, SHIFTED(at));
}

long syscall(long number, ...) {
    long a[6];
    va_list arguments;
    va_start(arguments, number);
    for (int i = 0; i < 6; i++) a[i] = va_arg(arguments, long);
    va_end(arguments);
    if (number == SYS_futex && a[1] & FUTEX_CLOCK_REALTIME && a[3])
        return REAL(syscall)(number, a[0], a[1], a[2], SHIFTED((struct timespec *)a[3]), a[4], a[5]);
    return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
