// Which copy of a machine a repository's backups belong to (docs/internals/backups.md#lines).
//
// Several machines can have one UUID: a lost host returns with the original, after a restore has
// replaced it. The backups of one such copy form a *line*, and the line with the highest rank is
// the current one. Hosts and clusters decide by these functions, which use no clock and no file.
#pragma once

#include "vmm/config/machine_config.h"

enum { BACKUP_LINE_SIZE = 64 };

// All zero for a machine that has never been restored or declared the real one.
struct backup_line {
    struct machine_lineage rank; // the copy's own lineage, or a higher one from a declaration
    uint64_t copy;               // machine_lineage.restored_ms of the copy that makes the backups
};

// Writes the "line" of a summary, which is "" if all is zero. Returns `out`.
const char *backup_line_format(const struct backup_line *line, char out[BACKUP_LINE_SIZE]);
// Returns false if the text is invalid.
bool backup_line_parse(const char *text, struct backup_line *line);
// Returns the line of a summary, which may be NULL.
struct backup_line backup_line_of(const json_t *summary);
// Whether the backup `a` counts as newer than `b`, or as new: first by its line, then by its time.
bool backup_is_as_new(const json_t *a, const json_t *b);

// What a repository knows about the real machine.
struct backup_head {
    const json_t *summary;     // of its newest backup; NULL if there is none
    const json_t *config_json; // in that backup; hostile, and may be NULL
};

// Finds the line that a copy continues. Returns -ESTALE with a message if the copy doesn't descend
// from the head.
int backup_line_continue(const struct backup_head *head, const struct machine_config *copy,
                         struct backup_line *line, struct error *err);
// Returns a new current line, for a copy that a person has declared the real one.
struct backup_line backup_line_take_over(const json_t *newest, const struct machine_lineage *copy,
                                         uint64_t now_ms);

// Evidence that a machine was removed while it belonged to this host or cluster.
struct backup_removal {
    uint64_t time_ns; // since 1970; 0: there is no evidence
    struct machine_lineage lineage;
};

// Whether the newest backup is of another copy, which has replaced the copy with this lineage.
bool backup_shows_successor(const json_t *newest, const struct machine_lineage *lineage);
// Whether a restore may give the machine's UUID and addresses to a new machine without a person's
// declaration: the removed machine was the real one, and nothing has made a backup since.
bool backup_original_is_gone(const json_t *newest, const struct backup_removal *removal);
// Returns the lineage of a restored machine that gets the original's identity. `known` is the
// latest lineage that the caller has seen elsewhere, which the result outranks.
struct machine_lineage backup_next_lineage(const json_t *newest,
                                           const struct machine_lineage *known, uint64_t now_ms);
