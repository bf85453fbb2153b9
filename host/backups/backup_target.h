// Where backups go, and the secrets that open that place.
// A host keeps them in its data directory, where only its user can read them:
//
//   DIR/repositories/NUMBER/location, password, login
//                          /key     exists once the repository has been opened
//
// Functions return 0, or -errno with a message. No message contains a secret.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "base/error.h"

enum {
    BACKUP_LOCATION_SIZE = 1024,
    BACKUP_PASSWORD_SIZE = 256,
    BACKUP_ENVIRONMENT_SIZE = 4096,
    BACKUP_KEY_SIZE = 129,
};

struct backup_target {
    // As restic spells it: an absolute path, rest:URL, sftp:[USER@]HOST:PATH, s3:HOST/BUCKET[/PATH]
    // or rclone:REMOTE:PATH. It has no secret, so it may be logged.
    char location[BACKUP_LOCATION_SIZE];
    char password[BACKUP_PASSWORD_SIZE]; // of the repository; "" if it isn't known
    // The login at the storage, as lines of NAME=VALUE, such as AWS_SECRET_ACCESS_KEY=...
    char environment[BACKUP_ENVIRONMENT_SIZE];
    // What scrypt makes of the password, which takes half a second. As secret as the password. May
    // be "".
    char key[BACKUP_KEY_SIZE];
};

// The variables of backup_target.environment that have an effect. The list ends with {0}.
struct backup_login_variable {
    const char *scheme, *name;
    const char *for_rclone; // its name there, or NULL
};
extern const struct backup_login_variable backup_login_variables[];

// Sets the location from a user's text, and clears the secrets. Refuses a URL with a password.
int backup_target_parse(struct backup_target *target, const char *text, struct error *err);
// Sets the secrets. The password comes from the first of: `password_file` (may be NULL), what this
// host has kept, $RESTIC_PASSWORD_FILE, $RESTIC_PASSWORD. It stays empty without any of them. The
// login comes from the environment, or else from what this host has kept. `runtime_dir` is as for
// saved_machine_path().
int backup_target_find_secrets(struct backup_target *target, const char *runtime_dir,
                               const char *password_file, struct error *err);
// Makes sure that the repository exists and that the password opens it, and keeps the secrets on
// this host. A missing repository is created by `restic init`, with a random password if there is
// none. Then `created` names the file with the password, of which the user needs a copy on another
// computer. Otherwise it is "".
int backup_target_prepare(struct backup_target *target, const char *runtime_dir,
                          char created[PATH_MAX], struct error *err);
// Opens an existing repository once, and sets target->key. Returns -ENOENT if there is none.
int backup_target_try(struct backup_target *target, struct error *err);

int backup_target_check(const char *location, struct error *err);
// Ignores white space around the password, as restic does in files.
int backup_target_set_password(struct backup_target *target, const char *text, struct error *err);
// Copies a variable of the login to `value`. Returns false if there is none.
bool backup_target_get(const struct backup_target *target, const char *name, char *value,
                       size_t size);
// Returns a new array with the locations to which this host has made backups.
json_t *backup_target_list_known(const char *runtime_dir);
