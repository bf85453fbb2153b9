// This is a file of its own, so that callers don't link the machine's code.
#include "host/machines/machine_program.h"

#include "base/process/environment.h"
#include "base/process/own_program.h"

// A guest that takes over its machine's process can read that process's environment. So the process
// only gets what ferry, its helpers and the programs that it starts need. FERRY_DEBUG_* means
// nothing to ferry: it is for preloaded libraries, and for tools that look for the process.
#define MACHINE_VARIABLES                                                                          \
    "PATH HOME USER LOGNAME TERM TZ LANG LC_* TMPDIR XDG_* JOURNAL_STREAM SSH_CONNECTION "         \
    "DBUS_SESSION_BUS_ADDRESS FERRY_RUNTIME_DIR FERRY_DATA_DIR FERRY_IMAGE_DIR "                   \
    "FERRY_LOGOUT_CHECK FERRY_RAM_MARGIN "                                                         \
    "FERRY_RESTARTS FERRY_PREVIOUS_SIZE FERRY_TEMPLATE_CACHE FERRY_DEBUG_* "                       \
    "CEPH_CONF CEPH_ARGS CEPH_KEYRING "                                                            \
    "SANLOCK_RUN_DIR LVM_SYSTEM_DIR GNUTLS_* LD_PRELOAD LD_LIBRARY_PATH GLIBC_TUNABLES "           \
    "ASAN_OPTIONS LSAN_OPTIONS UBSAN_OPTIONS"

int machine_program_find(char path[PATH_MAX], struct error *err)
{
    return own_program_find(MACHINE_PROGRAM, "runs machines", path, err);
}

char **machine_program_environment(void)
{
    return environment_select(MACHINE_VARIABLES);
}
