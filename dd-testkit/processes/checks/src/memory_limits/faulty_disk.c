/* Preloaded into a node to make its disk fail while a marker file exists. See faulty_disk.rs. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_marked(const char *variable) {
    const char *marker = getenv(variable);
    return marker && access(marker, F_OK) == 0;
}

static int flush(long call, int file) {
    while (is_marked("DISK_HANGS_IF")) usleep(50000);
    return syscall(call, file);
}

int fsync(int file) { return flush(SYS_fsync, file); }
int fdatasync(int file) { return flush(SYS_fdatasync, file); }

/* Sockets, pipes and the log on stderr keep working. */
ssize_t write(int file, const void *bytes, size_t length) {
    struct stat kind;
    if (file > STDERR_FILENO && fstat(file, &kind) == 0 && S_ISREG(kind.st_mode)
        && is_marked("DISK_IS_FULL_IF")) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_write, file, bytes, length);
}
