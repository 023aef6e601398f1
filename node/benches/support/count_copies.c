// Preloaded into a program, this shows callgrind how much memcpy and memmove copy: a copy of 5 bytes calls `copied_bit_0`
// and `copied_bit_2`. It needs the GNU C library, and gcc's options `-O0 -fno-builtin`.
#include <stddef.h>

void *__memmove_chk(void *to, const void *from, size_t bytes, size_t room);

#define BITS(X) X(0) X(1) X(2) X(3) X(4) X(5) X(6) X(7) X(8) X(9) X(10) X(11) X(12) X(13) X(14) X(15) X(16) X(17) X(18) X(19)
#define DEFINE(bit) static void copied_bit_##bit(void) {}
#define NAME(bit) copied_bit_##bit,

BITS(DEFINE)
static void (*const copied[])(void) = {BITS(NAME)};

void *memmove(void *to, const void *from, size_t bytes) {
    for (unsigned left = bytes & 0xfffff; left; left &= left - 1) copied[__builtin_ctz(left)]();
    for (size_t left = (bytes >> 20) * 2; left; left--) copied_bit_19();
    return __memmove_chk(to, from, bytes, bytes);
}

void *memcpy(void *, const void *, size_t) __attribute__((alias("memmove")));
