#include "programs/ferry-guest/users.h"

#include <ctype.h>
#include <grp.h>

#include "base/cleanup.h"
#include "programs/ferry-guest/requests.h"

enum { GROUPS_LIMIT = 256 };

static bool user_entry_matches(const char *wanted, const char *name, unsigned id)
{
    char number[16];
    snprintf(number, sizeof(number), "%u", id);
    return strcmp(wanted, name) == 0 || strcmp(wanted, number) == 0;
}

// As in docker, a number needs no entry. Returns false if `text` isn't a user or group ID.
static bool user_parse_id(struct user *user, const char *text, unsigned *id)
{
    char *end;
    const unsigned long number = strtoul(text, &end, 10);
    *id = (unsigned)number;
    user->is_unlisted = true;
    return isdigit((unsigned char)*text) && !*end && number < UINT_MAX;
}

static bool user_find_account(struct user *user, char *name)
{
    auto_fclose FILE *file = fopen("/etc/passwd", "re");
    for (const struct passwd *entry; file && (entry = fgetpwent(file));)
        if (user_entry_matches(name, entry->pw_name, entry->pw_uid)) {
            user->account = *entry;
            return true;
        }
    user->account = (struct passwd){.pw_name = name, .pw_dir = (char *)"/"};
    return user_parse_id(user, name, &user->account.pw_uid);
}

static bool user_find_group(struct user *user, const char *name)
{
    auto_fclose FILE *file = fopen("/etc/group", "re");
    for (const struct group *entry; file && (entry = fgetgrent(file));)
        if (user_entry_matches(name, entry->gr_name, entry->gr_gid)) {
            user->group = entry->gr_gid;
            user->group_name = entry->gr_name;
            return true;
        }
    return user_parse_id(user, name, &user->group);
}

int user_find(char *text, struct user *user, struct error *err)
{
    char *group = text;
    strsep(&group, ":");
    char *name = *text ? text : getenv("FERRY_LOGIN_USER");
    *user = (struct user){.has_group = group != NULL};
    if (!user_find_account(user, name))
        return error_set(err, ENOENT, "local user '%s' doesn't exist", name);
    if (group && !user_find_group(user, group))
        return error_set(err, ENOENT, "local group '%s' doesn't exist", group);
    return 0;
}

static int user_set_groups(const struct passwd *account)
{
    gid_t groups[GROUPS_LIMIT] = {account->pw_gid};
    size_t count = 1;
    auto_fclose FILE *file = fopen("/etc/group", "re");
    for (const struct group *group; file && (group = fgetgrent(file));)
        for (char **member = group->gr_mem; *member && count < GROUPS_LIMIT; member++)
            if (strcmp(*member, account->pw_name) == 0)
                groups[count++] = group->gr_gid;
    return setgroups(count, groups) || setgid(account->pw_gid);
}

// As in docker, a user with a chosen group gets no other groups. Returns 0, or -1 with errno.
static int user_take_rights(const struct user *user, bool may_return)
{
    if (user->account.pw_uid == getuid() && (!user->has_group || user->group == getgid()))
        return 0;
    request_protect_from_oom_killer(false); // after setuid(), a command could no longer do this
    if (user->has_group ? setgroups(1, &user->group) || setgid(user->group)
                        : user_set_groups(&user->account))
        return -1;
    const uid_t id = user->account.pw_uid;
    return setresuid(id, id, may_return ? getuid() : id);
}

int user_become(const struct user *user, bool may_return, struct error *err)
{
    const struct passwd *account = &user->account;
    if (user_take_rights(user, may_return) != 0)
        return error_set_errno(err, errno, "cannot switch to user '%s'", account->pw_name);
    setenv("HOME", account->pw_dir, 1);
    setenv("USER", account->pw_name, 1);
    setenv("LOGNAME", account->pw_name, 1);
    return chdir(account->pw_dir) == 0 || chdir("/") == 0
               ? 0
               : error_set_errno(err, errno, "cannot change to '/'");
}
