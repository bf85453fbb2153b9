#include "host/backups/stale_locks.h"

#include <signal.h>
#include <sys/stat.h>
#include <sys/utsname.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/json_file.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "vmm/machine_lease.h"
#include "vmm/runtime_dir.h"

#define UNRENEWED_NS (30 * 60 * NSEC_PER_SEC)

enum { BOOT_ID_SIZE = 40 };

// Writes the beginning of the host name, or "" if /proc doesn't say where this process is.
static void stale_locks_find_prefix(char prefix[RESTIC_LOCK_HOST_SIZE])
{
    char boot[BOOT_ID_SIZE];
    struct stat processes;
    *prefix = 0;
    if (machine_lease_boot_id(boot, sizeof(boot)) == 0 &&
        stat("/proc/self/ns/pid", &processes) == 0)
        snprintf(prefix, RESTIC_LOCK_HOST_SIZE, "ferry-%.13s-%x-", boot,
                 (unsigned)processes.st_ino);
}

// The real name comes last, because the resolver takes its default domain from there.
void stale_locks_name_host(char name[RESTIC_LOCK_HOST_SIZE])
{
    struct utsname host = {0};
    uname(&host);
    stale_locks_find_prefix(name);
    text_list_add(name, RESTIC_LOCK_HOST_SIZE, "", "%s", host.nodename);
}

static bool stale_locks_owner_has_exited(const json_t *lock, const char *prefix)
{
    const uint64_t pid = json_field_number(lock, "pid");
    return *prefix && strncmp(json_field_text(lock, "hostname"), prefix, strlen(prefix)) == 0 &&
           pid > 0 && pid <= INT_MAX && kill((pid_t)pid, 0) != 0 && errno == ESRCH;
}

// The file is {BOOT_ID: {ID: the CLOCK_BOOTTIME at which the lock becomes stale}}. If it is lost,
// the locks only stay longer.
json_t *stale_locks_choose(const char *location, json_t *locks)
{
    char prefix[RESTIC_LOCK_HOST_SIZE], boot[BOOT_ID_SIZE] = "", name[32];
    struct runtime_dir dir;
    const bool has_notes =
        machine_lease_boot_id(boot, sizeof(boot)) == 0 && runtime_dir_open(&dir, NULL, NULL) == 0;
    snprintf(name, sizeof(name), ".locks-%08x", crc32c(0, location, strlen(location)));
    auto_close int fd = has_notes ? regular_file_open(dir.fd, name) : -1;
    json_auto_t *before = fd < 0 ? NULL : json_file_read(fd, 0, NULL), *seen = json_object();
    json_t *stale = json_array();
    const uint64_t now = clock_boottime_ns();
    const json_t *lock;
    const char *id;
    stale_locks_find_prefix(prefix);
    json_object_foreach (locks, id, lock) {
        uint64_t stale_at = json_field_number(json_object_get(before, boot), id);
        if (!stale_at)
            stale_at = now + UNRENEWED_NS;
        json_object_set_new(seen, id, json_integer((json_int_t)stale_at));
        if (now >= stale_at || stale_locks_owner_has_exited(lock, prefix))
            json_array_append_new(stale, json_string(id));
    }
    if (!has_notes)
        return stale;
    json_auto_t *after = json_pack("{s:O}", boot, seen);
    auto_free char *text = json_dumps(after, JSON_COMPACT);
    if (text && !json_equal(before, after))
        replace_file(dir.fd, name, text, 0600);
    runtime_dir_close(&dir);
    return stale;
}
