/*
 * Makes the reads and writes of a flash file misbehave. Load it with LD_PRELOAD.
 *
 * The first letter in the file that FAULTY_DISK names says what the disk does: s(low), h(ang), e(rror) or
 * f(lip bits). Anything else lets it work.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { BLOCK_BYTES = 4096, SLOW_US_MAX = 100000, HANG_CHECK_US = 10000 };

static char fault(void) {
    char letter = 0;
    const char *path = getenv("FAULTY_DISK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
        if (read(file, &letter, 1) != 1) letter = 0;
        close(file);
    }
    return letter;
}

/* Only the values of a flash file are read and written in whole blocks, and after the first one. */
static char wait_for_disk(size_t bytes, off64_t offset) {
    if (bytes % BLOCK_BYTES || offset < BLOCK_BYTES) return 0;
    char letter;
    while ((letter = fault()) == 'h') usleep(HANG_CHECK_US);
    if (letter == 's') usleep(random() % SLOW_US_MAX);
    return letter;
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    char letter = wait_for_disk(bytes, offset);
    if (letter == 'e') return errno = EIO, -1;
    ssize_t done = syscall(SYS_pread64, file, buffer, bytes, offset);
    for (ssize_t at = 0; letter == 'f' && at < done; at += BLOCK_BYTES) {
        ((char *)buffer)[at + random() % BLOCK_BYTES] ^= 1 << random() % 8;
    }
    return done;
}

ssize_t pwrite64(int file, const void *buffer, size_t bytes, off64_t offset) {
    if (wait_for_disk(bytes, offset) == 'e') return errno = random() % 2 ? EIO : ENOSPC, -1;
    return syscall(SYS_pwrite64, file, buffer, bytes, offset);
}
