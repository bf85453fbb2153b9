// What a computer remembers about each host identity that it has had. Hosts join a restored cluster
// with empty cluster directories, so the notes are kept outside these, in ferry's data directory:
//
//   identities/IDENTITY/computer    as in host_copy.h, so that a cloned disk proves nothing
//   identities/IDENTITY/note.json   {"hosts": {NAME: IDENTITY}, "clusters": [NAME]}: the other
//                                   hosts, and the other clusters, that this host knew last
#pragma once

#include "cluster/records/view.h"

// Writes the note if it has changed. `clusters` is the directory of other_cluster.h. *checksum is
// that of the last note, and 0 at first. Returns 0, or -errno with a message.
int identity_note_update(const char *identity, const struct record_view *view, const char *clusters,
                         uint32_t *checksum, struct error *err);
// Returns the note, which the caller releases, or NULL if this computer hasn't had the identity.
json_t *identity_note_read(const char *identity);
