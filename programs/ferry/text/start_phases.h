// What a machine does between its start and the first login: firmware, boot loader, kernel,
// cloud-init, SSH server. The phases are recognized from the console's output. Output that is not
// recognized changes nothing, so an unknown guest only seems to stay in a phase.
#pragma once

#include <netinet/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "programs/ferry/text/guest_text.h"
#include "vmm/runtime_dir.h"

enum start_phase {
    START_FIRMWARE,
    START_BOOT_LOADER,
    START_KERNEL,
    START_CLOUD_INIT,
    START_LOGIN, // the SSH server and the console's login start
};
extern const char *const start_phase_names[];

enum { START_LINE_SIZE = 160, START_LINES = 100 }; // enough for a kernel's report of a crash

struct start_phases {
    enum start_phase phase;
    bool prompted; // the console has asked for a user's name
    bool repair;   // the system can't start: it waits at the console for a person to repair it
    bool panicked, has_cloud_init;
    // The last lines, without control characters. The newest one may still grow.
    char lines[START_LINES][START_LINE_SIZE];
    unsigned line; // number of lines before the newest one
    size_t length; // of the newest line
    struct guest_text text;
};

// Reads what the console has printed since the last call. `phases` must start zeroed.
void start_phases_read(struct start_phases *phases, const void *bytes, size_t length);

// Finds the address of a machine's SSH server. Returns false if it has none yet.
typedef bool start_phases_finder(const void *opaque, struct sockaddr_in *server);
// Waits a moment for something other than a login. Returns 1 when that has happened, 0 to be called
// again, or -errno with a message.
typedef int start_phases_step(void *opaque, const struct start_phases *phases, struct error *err);

// Shows the phases of a running machine on standard error until it can be logged in to: until its
// SSH server answers where `find` says. If `find` is NULL, or if no server answers and the console
// has asked for a name and been silent for two minutes, the console is enough. On a terminal it
// shows one line with the elapsed time, and elsewhere a line for each phase. Prints nothing if the
// SSH server responds immediately. `first` is the phase in which the machine starts. `step` can end
// the wait earlier, and may be NULL.
//
// Returns 0, -ECANCELED if the machine has stopped, -EIO if its system waits for repairs, or
// -ETIMEDOUT if its console prints nothing for ten minutes; with a message that names the phase,
// after it has printed the last lines of the console. A machine that runs keeps running.
int start_phases_show(const struct runtime_dir *dir, const char *name, enum start_phase first,
                      start_phases_finder *find, start_phases_step *step, void *opaque,
                      struct error *err);

// Like start_phases_show(), but `step` ends the wait, and only a terminal shows the phases. Without
// `dir`, the console counts as silent.
int start_phases_await(const struct runtime_dir *dir, const char *name, enum start_phase first,
                       start_phases_step *step, void *opaque, struct error *err);

// Opens a machine's console log, which then stays readable after --rm has removed the machine.
// Returns a descriptor that the caller closes, or a negative number. `dir` may be NULL.
int start_phases_open_console(const struct runtime_dir *dir, const char *name);
// Prints the end of that log on standard error, without control characters.
void start_phases_print_crash(int console);
