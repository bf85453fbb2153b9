// Remembers damaged packs in the repository itself, where the backups of all hosts find them.
//
// A *damage report* is an index file without packs: {"ferry_damaged": [ID, ...], "packs": []}.
// restic ignores it. Functions return 0, or -errno with a message. No other thread may use `blobs`.
#pragma once

#include "host/backups/restic/blobs.h"

// Writes a report if this process has found damaged packs that no report names.
int restic_damage_report(struct restic_blobs *blobs, struct restic_session *session,
                         struct error *err);
// Reads the reported packs again. Of each one that is still damaged, copies the intact blobs to new
// packs, and removes it. *removed gets their number; unless that is 0, the loaded index is out of
// date. On storage that forbids removing files, the packs stay, and no new backup may use them.
int restic_damage_salvage(struct restic_blobs *blobs, struct restic_session *session,
                          unsigned *removed, struct error *err);
