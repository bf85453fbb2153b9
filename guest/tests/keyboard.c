// keyboard: prints each byte from the PS/2 keyboard, until the machine is stopped.
#include "guest/lib/console.h"
#include "guest/lib/cpu.h"
#include "guest/lib/ports.h"
#include "guest/lib/time.h"
#include "guest/tests/test.h"

enum { DATA_PORT = 0x60, STATUS_PORT = 0x64, OUTPUT_FULL = 1, SCAN = 0xf4, POLL_NS = 2000000 };

bool test_keyboard(void)
{
    cpu_start_all();
    port_write8(DATA_PORT, SCAN);
    for (;;) {
        while (port_read8(STATUS_PORT) & OUTPUT_FULL)
            console_line("keyboard byte=%u.", port_read8(DATA_PORT));
        time_sleep_ns(POLL_NS);
    }
}
