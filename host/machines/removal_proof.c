#include "host/machines/removal_proof.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/files/data_dir.h"
#include "base/files/replace_file.h"
#include "host/machines/saved_machine.h"

struct removal_proof {
    char directory[PATH_MAX], file[UUID_TEXT_SIZE];
    uint64_t time_ns; // 0: the machine exists
    struct machine_lineage lineage;
    char machine[NAME_LIMIT + 1]; // "": unknown
};

#define NO_MACHINE "/" // no machine can have this name
enum { TEXT_SIZE = 72 + NAME_LIMIT };

// Returns 0, -ENOENT if no machine with this UUID is watched, or another -errno.
static int removal_proof_read(struct removal_proof *proof, const char *runtime_dir,
                              const struct uuid *uuid)
{
    char text[TEXT_SIZE], *rest;
    *proof = (struct removal_proof){0};
    if (saved_machine_sibling(runtime_dir, "backed-up", proof->directory, NULL) != 0)
        return -EPERM;
    const ssize_t length = bounded_read_file(text, sizeof(text), "%s/%s", proof->directory,
                                             uuid_format(uuid, proof->file));
    if (length <= 0)
        return (int)length;
    proof->time_ns = strtoull(text, &rest, 10);
    proof->lineage.restores = strtoull(rest, &rest, 10);
    proof->lineage.restored_ms = strtoull(rest, &rest, 10);
    rest += strspn(rest, " ");
    snprintf(proof->machine, sizeof(proof->machine), "%.*s", (int)strcspn(rest, "\n"), rest);
    return 0;
}

static int removal_proof_write(const struct removal_proof *proof, uint64_t time_ns,
                               struct machine_lineage lineage, const char *name)
{
    char text[TEXT_SIZE];
    snprintf(text, sizeof(text), "%" PRIu64 " %" PRIu64 " %" PRIu64 " %s\n", time_ns,
             lineage.restores, lineage.restored_ms, name);
    return replace_file_in(proof->directory, proof->file, text, 0600);
}

int removal_proof_watch(const char *runtime_dir, const struct machine_config *config)
{
    struct removal_proof proof;
    int r = removal_proof_read(&proof, runtime_dir, &config->uuid);
    if (r == -ENOENT)
        r = data_dir_create(proof.directory);
    const bool is_watched = !proof.time_ns && name_is_valid(proof.machine);
    if (r || is_watched)
        return r;
    return removal_proof_write(&proof, 0, config->lineage, config->name);
}

void removal_proof_record(const char *runtime_dir, const struct machine_config *config,
                          bool was_here)
{
    struct removal_proof proof;
    if (removal_proof_read(&proof, runtime_dir, &config->uuid) != 0 ||
        (*proof.machine && strcmp(proof.machine, config->name) != 0))
        return;
    if (was_here)
        removal_proof_write(&proof, clock_realtime_ns(), config->lineage, config->name);
    else // a later machine of this name isn't the one that has migrated
        removal_proof_write(&proof, 0, config->lineage, NO_MACHINE);
}

int removal_proof_void(const char *runtime_dir, const struct uuid *uuid, const char *name)
{
    struct removal_proof proof;
    const int r = removal_proof_read(&proof, runtime_dir, uuid);
    if (r)
        return r == -ENOENT ? 0 : r;
    return removal_proof_write(&proof, 0, proof.lineage, name);
}

int removal_proof_rename(const char *runtime_dir, const struct machine_config *config,
                         const char *old_name)
{
    struct removal_proof proof;
    const int r = removal_proof_read(&proof, runtime_dir, &config->uuid);
    if (r || strcmp(proof.machine, old_name) != 0)
        return r == -ENOENT ? 0 : r;
    return removal_proof_write(&proof, 0, proof.lineage, config->name);
}

uint64_t removal_proof_find(const char *runtime_dir, const struct uuid *uuid,
                            struct machine_lineage *lineage)
{
    struct removal_proof proof;
    removal_proof_read(&proof, runtime_dir, uuid);
    *lineage = proof.time_ns ? proof.lineage : (struct machine_lineage){0};
    return proof.time_ns;
}
