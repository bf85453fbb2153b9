// The guest's users. A static program can't use the guest's name service, so it reads the files.
#pragma once

#include <limits.h>
#include <pwd.h>
#include <stdbool.h>

#include "base/error.h"

enum { USER_TEXT_SIZE = 2 * LOGIN_NAME_MAX };

// The strings last until the next user_find().
struct user {
    struct passwd account;
    bool has_group; // the request names a group
    gid_t group;
    const char *group_name; // NULL: none, or a number without a name
    bool is_unlisted;       // the user or the group is a number that the files don't have
};

// Finds USER[:GROUP], as names or numbers ("": the login user), and changes that text. Both
// functions return 0 or -errno with a message.
int user_find(char *text, struct user *user, struct error *err);
// Takes on the user's privileges, home directory and variables.
// With `may_return`, this process can become root again, but no program that it executes.
int user_become(const struct user *user, bool may_return, struct error *err);
