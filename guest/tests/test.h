// A test. The command line selects it with test=NAME, and has its parameters as key=value.
#pragma once

#include <stdbool.h>

struct test {
    const char *name;
    const char *what;
    bool (*run)(void); // returns true if the test has passed
};

// Adds words to the last line, "test=NAME <summary> result=pass".
void test_summary(const char *format, ...) __attribute__((format(printf, 1, 2)));

bool test_agent(void);
bool test_program(void);
bool test_balloon(void);
bool test_console(void);
bool test_blk(void);
bool test_cpus(void);
bool test_crash(void);
bool test_dirty(void);
bool test_exits(void);
bool test_gap(void);
bool test_hello(void);
bool test_hostile(void);
bool test_hotplug(void);
bool test_idle(void);
bool test_input(void);
bool test_keyboard(void);
bool test_disks(void);
bool test_irq(void);
bool test_memory(void);
bool test_net(void);
bool test_pattern(void);
bool test_power(void);
bool test_processor(void);
bool test_records(void);
bool test_reset(void);
bool test_rng(void);
bool test_screen(void);
bool test_spin(void);
bool test_duty(void);
bool test_system(void);
bool test_touch(void);
bool test_vsock(void);
