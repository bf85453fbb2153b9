#include "host/machines/removal_proof.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/files/data_dir.h"
#include "base/files/replace_file.h"
#include "host/machines/saved_machine.h"

struct removal_proof {
    char directory[PATH_MAX], name[UUID_TEXT_SIZE], text[72];
};

// Returns the length of the text, or -errno.
static ssize_t removal_proof_read(struct removal_proof *proof, const char *runtime_dir,
                                  const struct uuid *uuid)
{
    if (saved_machine_sibling(runtime_dir, "backed-up", proof->directory, NULL) != 0)
        return -EPERM;
    return bounded_read_file(proof->text, sizeof(proof->text), "%s/%s", proof->directory,
                             uuid_format(uuid, proof->name));
}

int removal_proof_watch(const char *runtime_dir, const struct uuid *uuid)
{
    struct removal_proof proof;
    const ssize_t length = removal_proof_read(&proof, runtime_dir, uuid);
    if (length <= 0 && length != -ENOENT)
        return (int)length;
    int r = data_dir_create(proof.directory);
    return r ? r : replace_file_in(proof.directory, proof.name, "", 0600);
}

void removal_proof_record(const char *runtime_dir, const struct machine_config *config,
                          bool was_here)
{
    struct removal_proof proof;
    if (removal_proof_read(&proof, runtime_dir, &config->uuid) < 0)
        return;
    snprintf(proof.text, sizeof(proof.text), "%" PRIu64 " %" PRIu64 " %" PRIu64 "\n",
             clock_realtime_ns(), config->lineage.restores, config->lineage.restored_ms);
    replace_file_in(proof.directory, proof.name, was_here ? proof.text : "", 0600);
}

void removal_proof_void(const char *runtime_dir, const struct uuid *uuid)
{
    removal_proof_record(runtime_dir, &(struct machine_config){.uuid = *uuid}, false);
}

uint64_t removal_proof_find(const char *runtime_dir, const struct uuid *uuid,
                            struct machine_lineage *lineage)
{
    struct removal_proof proof;
    char *rest;
    *lineage = (struct machine_lineage){0};
    if (removal_proof_read(&proof, runtime_dir, uuid) <= 0)
        return 0;
    const uint64_t time_ns = strtoull(proof.text, &rest, 10);
    lineage->restores = strtoull(rest, &rest, 10);
    lineage->restored_ms = strtoull(rest, NULL, 10);
    return time_ns;
}
