#include "host/backups/backup_line.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "base/units.h"
#include "vmm/config/claimed_settings.h"

const char *backup_line_format(const struct backup_line *line, char out[BACKUP_LINE_SIZE])
{
    *out = 0;
    if (line->rank.restores)
        snprintf(out, BACKUP_LINE_SIZE, "%" PRIu64 ".%" PRIu64 ".%" PRIu64, line->rank.restores,
                 line->rank.restored_ms, line->copy);
    return out;
}

bool backup_line_parse(const char *text, struct backup_line *line)
{
    uint64_t *const numbers[] = {&line->rank.restores, &line->rank.restored_ms, &line->copy};
    char copy[BACKUP_LINE_SIZE], *rest = copy;
    *line = (struct backup_line){0};
    if (!*text)
        return true;
    snprintf(copy, sizeof(copy), "%s", text);
    for (size_t i = 0; i < sizeof(numbers) / sizeof(numbers[0]); i++)
        if (!rest || units_parse_number(strsep(&rest, "."), LINEAGE_NUMBER_LIMIT, numbers[i]) != 0)
            return false;
    return !rest && line->rank.restores;
}

struct backup_line backup_line_of(const json_t *summary)
{
    struct backup_line line;
    backup_line_parse(json_field_text(summary, "line"), &line);
    return line;
}

bool backup_is_as_new(const json_t *a, const json_t *b)
{
    const struct backup_line first = backup_line_of(a), second = backup_line_of(b);
    const int order = machine_lineage_compare(&first.rank, &second.rank);
    return order ? order > 0 : json_field_number(a, "time_ns") >= json_field_number(b, "time_ns");
}

// ---- adding to a line ----

bool backup_shows_successor(const json_t *newest, const struct machine_lineage *lineage)
{
    const struct backup_line current = backup_line_of(newest);
    return newest && current.copy != lineage->restored_ms &&
           machine_lineage_compare(lineage, &current.rank) <= 0;
}

// Whether the disk has missed changes that the backed-up copy of it had.
static bool backup_disk_is_stale(const struct disk_identity *disk,
                                 const struct disk_identity *backed_up)
{
    const enum disk_relation relation = disk_identity_compare(disk, backed_up);
    if (relation != DISK_DIVERGED || disk->state_count < DISK_HISTORY_LIMIT)
        return relation == DISK_OLDER || relation == DISK_DIVERGED;
    // A full history forgets the state of a copy when the disk returns to that copy's host. That
    // takes two new states, and an old copy that was started by force has only one.
    struct disk_identity before = *disk;
    before.state_count--;
    return disk_identity_compare(&before, backed_up) == DISK_OLDER;
}

static const struct disk_config *backup_find_stale_disk(const json_t *config_json,
                                                        const struct machine_config *copy)
{
    auto_claims struct claimed_settings then;
    if (claimed_settings_read(&then, config_json, &(struct error){0}) != 0)
        return NULL;
    for (const struct disk_config *disk = copy->disks; disk < copy->disks + copy->disk_count;
         disk++) {
        const struct disk_identity *backed_up = claimed_settings_find_disk(&then, &disk->identity);
        if (backed_up && !disk->read_only && backup_disk_is_stale(&disk->identity, backed_up))
            return disk;
    }
    return NULL;
}

int backup_line_continue(const struct backup_head *head, const struct machine_config *copy,
                         struct backup_line *line, struct error *err)
{
    const bool has_successor = backup_shows_successor(head->summary, &copy->lineage);
    const struct disk_config *stale = backup_find_stale_disk(head->config_json, copy);
    const char *host = json_field_text(head->summary, "host");
    char reason[80] = "that has since taken over";
    *line = backup_line_of(head->summary);
    if (!head->summary || line->copy != copy->lineage.restored_ms)
        *line = (struct backup_line){copy->lineage, copy->lineage.restored_ms};
    if (!has_successor && !stale)
        return 0;
    if (!has_successor)
        snprintf(reason, sizeof(reason), "with changes to disk%u that are missing here",
                 stale->number);
    return error_set(err, ESTALE,
                     "this copy of the machine is stale. The latest backup (%.8s%s%s) came from "
                     "another copy %s. Remove this copy, or make it the current one by backing it "
                     "up once with --declare-real",
                     json_field_text(head->summary, "id"), *host ? ", from " : "", host, reason);
}

struct backup_line backup_line_take_over(const json_t *newest, const struct machine_lineage *copy,
                                         uint64_t now_ms)
{
    return (struct backup_line){backup_next_lineage(newest, copy, now_ms), copy->restored_ms};
}

// ---- restoring ----

bool backup_original_is_gone(const json_t *newest, const struct backup_removal *removal)
{
    return removal->time_ns > json_field_number(newest, "time_ns") &&
           !backup_shows_successor(newest, &removal->lineage);
}

struct machine_lineage backup_next_lineage(const json_t *newest,
                                           const struct machine_lineage *known, uint64_t now_ms)
{
    // Only what a repository shows raises the count. A restore on another host can't see restores
    // that have made no backup, and must still outrank them.
    const uint64_t restores = MAX(backup_line_of(newest).rank.restores + 1, known->restores);
    const uint64_t restored_ms = MAX(now_ms, known->restored_ms + 1);
    return (struct machine_lineage){MIN(restores, LINEAGE_NUMBER_LIMIT),
                                    MIN(restored_ms, LINEAGE_NUMBER_LIMIT)};
}
