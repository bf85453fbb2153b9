#include "cluster/records/host_copy.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/replace_file.h"
#include "base/ids.h"
#include "base/log.h"
#include "cluster/records/host_directory.h"

#define COMPUTER "computer"
#define STARTS   "starts"

enum { WORD_SIZE = 80 };

// What identifies a computer. "" is unknown.
struct computer {
    char dmi[WORD_SIZE];     // the UUID of its hardware, which only root can read
    char machine[WORD_SIZE]; // the machine ID of its operating system
};

static void host_copy_read_word(const char *path, char out[WORD_SIZE])
{
    bounded_read_file(out, WORD_SIZE, "%s", path);
    out[strcspn(out, " \n")] = 0;
}

static void computer_find(struct computer *computer)
{
    host_copy_read_word("/sys/class/dmi/id/product_uuid", computer->dmi);
    host_copy_read_word("/etc/machine-id", computer->machine);
}

// A new installation of the operating system changes the machine ID, and some systems get a new ID
// at each boot. So the machine ID only counts if the hardware has no UUID.
static bool computer_is_same(const struct computer *a, const struct computer *b)
{
    if (a->dmi[0] && b->dmi[0])
        return strcmp(a->dmi, b->dmi) == 0;
    return !a->machine[0] || !b->machine[0] || strcmp(a->machine, b->machine) == 0;
}

// Returns false if there is no such file.
static bool computer_read(const char *directory, struct computer *computer, char copy[PATH_MAX])
{
    char path[PATH_MAX], line[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/" COMPUTER, directory);
    auto_fclose FILE *file = n < 0 || (size_t)n >= sizeof(path) ? NULL : fopen(path, "re");
    copy[0] = 0;
    if (!file)
        return false;
    while (fgets(line, sizeof(line), file)) {
        line[strcspn(line, "\n")] = 0;
        if (strncmp(line, "copy ", 5) == 0)
            snprintf(copy, PATH_MAX, "%s", line + 5);
        sscanf(line, "dmi %79s", computer->dmi);
        sscanf(line, "machine %79s", computer->machine);
    }
    return true;
}

static int host_copy_refuse(const char *directory, const char *what, struct error *err)
{
    return error_set(err, ENOTUNIQ,
                     "%s. Both systems could run one machine simultaneously" HOST_COPY_ADVICE
                     ", empty '%s' and join the cluster. To replace the original host, make sure "
                     "it never starts with this data again, then remove '%s/" COMPUTER
                     "' and start ferryd",
                     what, directory, directory);
}

int host_copy_check(const char *directory, struct error *err)
{
    struct computer own = {.dmi = ""}, last = {.dmi = ""};
    char text[2 * WORD_SIZE + 20], copy[PATH_MAX];
    char starts[PATH_MAX + sizeof("/" STARTS)];
    bool known = computer_read(directory, &last, copy);
    snprintf(starts, sizeof(starts), "%s/" STARTS, directory);
    computer_find(&own);
    if (copy[0])
        return host_copy_refuse(directory, copy, err);
    if (known && !computer_is_same(&own, &last))
        return host_copy_refuse(directory,
                                "the data directory was cloned or moved from another system", err);
    if (known && strcmp(own.dmi, last.dmi) == 0 && strcmp(own.machine, last.machine) == 0)
        return 0;
    if (!known && unlinkat(AT_FDCWD, starts, 0) != 0 && errno != ENOENT)
        return error_set_errno(err, errno, "cannot remove '%s'", starts);
    snprintf(text, sizeof(text), "dmi %s\nmachine %s\n", own.dmi, own.machine);
    // A host with a full disk must be able to start.
    int r = replace_file_in(directory, COMPUTER, text, 0600);
    if (r)
        log_warning("cannot write '%s/" COMPUTER "': %s", directory, strerror(-r));
    return 0;
}

bool host_copy_is_own(const char *directory)
{
    struct computer own = {.dmi = ""}, last = {.dmi = ""};
    char copy[PATH_MAX];
    computer_find(&own);
    return computer_read(directory, &last, copy) && computer_is_same(&own, &last);
}

void host_copy_found(const char *directory, const char *what, struct error *err)
{
    char text[PATH_MAX];
    struct error failure = {0};
    snprintf(text, sizeof(text), "copy %s\n", what);
    if (host_file_write(directory, COMPUTER, text, &failure))
        log_error("%s", failure.message);
    text[strlen(text) - 1] = 0;
    host_copy_refuse(directory, text + 5, err);
}

// ---- starts ----

void host_starts_read(struct host_starts *starts, const char *directory)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/" STARTS, directory);
    auto_fclose FILE *file = n < 0 || (size_t)n >= sizeof(path) ? NULL : fopen(path, "re");
    *starts = (struct host_starts){{0}};
    if (!file)
        return;
    for (int i = 0; i < HOST_STARTS; i++)
        if (fscanf(file, "%" SCNx64, &starts->numbers[i]) != 1)
            break;
}

uint64_t host_starts_begin(struct host_starts *starts, const char *directory, uint64_t seen)
{
    struct host_starts next = {{0, seen}};
    char text[HOST_STARTS * 17 + 1];
    size_t length = 0;
    int r = random_bytes(&next.numbers[0], sizeof(next.numbers[0]));
    next.numbers[0] = (next.numbers[0] & INT64_MAX) | 1; // JSON has signed numbers
    for (int from = 0, to = 2; from < HOST_STARTS && to < HOST_STARTS; from++)
        if (starts->numbers[from] != seen)
            next.numbers[to++] = starts->numbers[from];
    for (int i = 0; i < HOST_STARTS; i++)
        length += (size_t)snprintf(text + length, sizeof(text) - length, "%016" PRIx64 "\n",
                                   next.numbers[i]);
    if (!r)
        r = replace_file_in(directory, STARTS, text, 0600);
    if (r) {
        log_warning("cannot write '%s/" STARTS "': %s", directory, strerror(-r));
        return seen;
    }
    *starts = next;
    return next.numbers[0];
}
