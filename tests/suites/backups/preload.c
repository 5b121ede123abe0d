// Gives a process the wall clock of the test, and stops a command before a counted step. command.py writes both shared files.
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) ({ \
    static void *_Atomic found; \
    if (!found) found = dlsym(RTLD_NEXT, #name); \
    (typeof(&name))found; \
})

static _Atomic int64_t *second;
static struct { _Atomic int64_t remaining, counts_reads, fails; } *steps;
static const char *root;

static void *shared(const char *variable, size_t bytes) {
    const char *path = getenv(variable);
    if (!path) return nullptr;
    int file = open(path, O_RDWR);
    void *memory = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (memory == MAP_FAILED) abort();
    close(file);
    return memory;
}

[[gnu::constructor]] static void start(void) {
    root = getenv("PRELOAD_ROOT");
    second = shared("PRELOAD_CLOCK", sizeof *second);
    steps = shared("PRELOAD_STEPS", sizeof *steps);
    // No command outlives a killed run. A `preexec_fn` would force Python to use fork instead of the cheaper vfork.
    if (steps) prctl(PR_SET_PDEATHSIG, SIGKILL);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_REALTIME || !second) return REAL(clock_gettime)(clock, time);
    *time = (struct timespec){*second, 500000000};
    return 0;
}

// Counts a step, and returns whether it must fail.
static bool step(int error) {
    if (!steps || --steps->remaining != 0) return false;
    raise(SIGSTOP);
    errno = error;
    return steps->fails;
}

static bool file_step(const char *path, bool writes) {
    return steps && (writes || steps->counts_reads) && !strncmp(path, root, strlen(root)) && step(EIO);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return file_step(path, (flags & O_ACCMODE) != O_RDONLY) ? -1 : REAL(open64)(path, flags, mode);
}

DIR *opendir(const char *path) { return file_step(path, false) ? nullptr : REAL(opendir)(path); }
int rename(const char *from, const char *to) { return file_step(to, true) ? -1 : REAL(rename)(from, to); }
int unlink(const char *path) { return file_step(path, true) ? -1 : REAL(unlink)(path); }
int rmdir(const char *path) { return file_step(path, true) ? -1 : REAL(rmdir)(path); }

int linkat(int from_directory, const char *from, int to_directory, const char *to, int flags) {
    return file_step(to, true) ? -1 : REAL(linkat)(from_directory, from, to_directory, to, flags);
}

// A signal handler wakes the runtime with one byte, which is no request.
ssize_t send(int socket, const void *data, size_t bytes, int flags) {
    return bytes > 1 && step(ECONNRESET) ? -1 : REAL(send)(socket, data, bytes, flags);
}

ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    return step(ECONNRESET) ? -1 : REAL(sendmsg)(socket, message, flags);
}

ssize_t writev(int file, const struct iovec *parts, int count) {
    return file > STDERR_FILENO && step(ECONNRESET) ? -1 : REAL(writev)(file, parts, count);
}
