// Counts a process's allocations and their bytes. A test finds the two numbers through the name of their mapping.
#define _GNU_SOURCE
#include <errno.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t), *__libc_memalign(size_t, size_t);

static _Atomic unsigned long before_start[2], *counts = before_start;

__attribute__((constructor)) static void map_counts(void) {
    int file = memfd_create("allocations", 0);
    if (ftruncate(file, sizeof before_start) == 0) {
        void *mapped = mmap(0, sizeof before_start, PROT_READ | PROT_WRITE, MAP_PRIVATE, file, 0);
        counts = mapped == MAP_FAILED ? before_start : mapped;
    }
    close(file);
}

static void *counted(void *memory, size_t bytes) {
    counts[0] += 1;
    counts[1] += bytes;
    return memory;
}

void *malloc(size_t bytes) { return counted(__libc_malloc(bytes), bytes); }
void *calloc(size_t count, size_t size) { return counted(__libc_calloc(count, size), count * size); }
void *realloc(void *old, size_t bytes) { return counted(__libc_realloc(old, bytes), bytes); }

int posix_memalign(void **memory, size_t alignment, size_t bytes) {
    *memory = counted(__libc_memalign(alignment, bytes), bytes);
    return *memory ? 0 : ENOMEM;
}
