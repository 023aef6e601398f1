// Preloaded into a program, this counts its allocations in the file `$ALLOCATIONS_DIR/PID`. It needs the GNU C library.
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t), *__libc_memalign(size_t, size_t);

static _Atomic uint64_t before_start, *count = &before_start;

__attribute__((constructor)) static void start(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%d", getenv("ALLOCATIONS_DIR"), getpid());
    int file = open(path, O_RDWR | O_CREAT, 0600);
    if (file < 0 || ftruncate(file, sizeof *count) < 0) abort();
    count = mmap(NULL, sizeof *count, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (count == MAP_FAILED) abort();
    close(file);
}

void *malloc(size_t bytes) { ++*count; return __libc_malloc(bytes); }
void *calloc(size_t items, size_t bytes) { ++*count; return __libc_calloc(items, bytes); }
void *realloc(void *old, size_t bytes) { ++*count; return __libc_realloc(old, bytes); }

int posix_memalign(void **memory, size_t alignment, size_t bytes) {
    ++*count;
    return (*memory = __libc_memalign(alignment, bytes)) ? 0 : ENOMEM;
}
