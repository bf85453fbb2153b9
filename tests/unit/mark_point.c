// For each assertion that holds, libcheck writes its line to a file, to say after a crash how far
// the test had come. In tests with long loops, that took most of the time. So after the first
// thousand, only a sample is written. The linker sends the calls here (tests/module.mk).

#include <stdatomic.h>

enum { ALL_MARKS = 1000, SAMPLE_INTERVAL = 1000 };

void __real__mark_point(const char *file, int line);
void __wrap__mark_point(const char *file, int line);

void __wrap__mark_point(const char *file, int line)
{
    static atomic_ulong marks;
    unsigned long before = atomic_fetch_add_explicit(&marks, 1, memory_order_relaxed);
    if (before < ALL_MARKS || before % SAMPLE_INTERVAL == 0)
        __real__mark_point(file, line);
}
