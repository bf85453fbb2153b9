// An open repository: its key, and its encrypted JSON files. restic's "Design" document has the
// format.
//
// Functions return 0, or -errno with a message: -EBADMSG if a file is damaged.
#pragma once

#include <jansson.h>

#include "host/backups/restic/storage.h"

enum { RESTIC_SMALL_FILE_LIMIT = 4 << 20, RESTIC_TIME_SIZE = 48 };

// Each thread has a session of its own.
struct restic_session {
    struct restic_storage storage;
    struct restic_key *key; // the master key, which all sessions share
    struct restic_codec codec;
    struct byte_writer stored, plain; // buffers for the last file or blob
};

void restic_session_free(struct restic_session *session);

// Finds the master key, and checks the repository's version. *derived is what scrypt has made of
// the password: it is tried first, and replaced if it doesn't fit. Returns -ENOENT if there is no
// repository, -ENOKEY if the password is empty, and -EKEYREJECTED if it is wrong.
int restic_session_open(struct restic_session *session, const char *password,
                        struct restic_key *derived, struct error *err);

int restic_session_save_json(struct restic_session *session, const char *folder,
                             const json_t *object, struct restic_id *id, struct error *err);

struct restic_visit {
    const char *folder;
    size_t limit; // bytes of each file
    // Is called by one thread at a time. Returns 0 or -errno.
    int (*visit)(void *opaque, const struct restic_id *id, struct byte_reader *text);
    void *opaque;
    struct error *damage; // gets the message about a damaged file, which is skipped
    bool may_vanish;      // a listed file that is missing doesn't count as damaged
};
// Loads these files, or with NULL all of the directory, several at a time.
int restic_session_visit(struct restic_session *session, const struct restic_folder *files,
                         const struct restic_visit *visit, struct error *err);

// Convert between RFC 3339 and nanoseconds since 1970. An invalid text gives 0.
char *restic_time_format(uint64_t ns, char text[RESTIC_TIME_SIZE]);
uint64_t restic_time_parse(const char *text);
