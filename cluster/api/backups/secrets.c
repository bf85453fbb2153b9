// Keeps the passwords and logins of repositories. Like the key of the cluster's CA, they are files
// that hosts send to each other over TLS. In the store, they would be in its log and in each of
// its backups.
//
// Each member has all secrets, in DATA/backup-secrets/ID. A client host can't ask for them. A
// member lends them to it for a backup or a restore, and it keeps them in its runtime directory.
#include <fcntl.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/json_file.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "cluster/api/backups/backups.h"
#include "cluster/api/reach.h"
#include "vmm/runtime_dir.h"

// A file without a record may belong to a record that is about to be committed.
enum { UNRECORDED_SECONDS = 600 };

// Returns the directory, locked against other threads, or -1 with errno.
static int backup_secrets_open(const struct api *api, bool create)
{
    char path[PATH_MAX + sizeof("/.backup-secrets")];
    snprintf(path, sizeof(path), "%s/%sbackup-secrets",
             api->client_host ? api->dir->path : api->data, api->client_host ? "." : "");
    if (create && mkdir(path, 0700) == 0)
        sync_directory_of(path);
    int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (directory >= 0)
        flock(directory, LOCK_EX);
    return directory;
}

int backup_secrets_save(struct api_call *call, const char *repository_id, const json_t *secrets)
{
    auto_free char *text = json_dumps(secrets, JSON_COMPACT);
    auto_close int directory = backup_secrets_open(call->api, true);
    int r;
    if (directory < 0)
        r = -errno;
    else if (!text)
        r = -ENOMEM;
    else
        r = replace_file(directory, repository_id, text, 0600);
    return r ? error_set_errno(&call->err, -r, "cannot save the repository password in '%s'",
                               call->api->data)
             : 0;
}

static json_t *backup_secrets_load(const struct api *api, const struct record *repository)
{
    auto_close int directory = backup_secrets_open(api, false);
    auto_close int fd = openat(directory, repository->key.name, O_RDONLY | O_CLOEXEC);
    return fd < 0 ? NULL : json_file_read(fd, 0, NULL);
}

static bool backup_secrets_are_current(const json_t *secrets, const struct record *repository)
{
    return secrets && strcmp(json_field_text(secrets, "secrets_id"),
                             repository->value.repository.secrets_id) == 0;
}

static json_t *backup_secrets_fetch(const struct api *api, const struct record *repository)
{
    struct api_call call;
    json_t *secrets = NULL;
    api_call_open(&call, api, api->records.timeout_ns);
    int r = api_read_hosts(&call);
    for (size_t i = 0; !r && !secrets && i < call.view.host_count; i++) {
        const struct host_entry *host = &call.view.hosts[i];
        if (!host->host.mod || host->host.client || host->status.fenced ||
            strcmp(host->name, api->host) == 0)
            continue;
        reach_host(&call, host->name, "backup.secrets",
                   json_pack("{s:s}", "location", repository->value.repository.location));
        if (backup_secrets_are_current(call.result, repository))
            secrets = json_incref(call.result);
        json_decref(call.result);
        call.result = NULL;
    }
    api_call_close(&call);
    return secrets;
}

static json_t *backup_secrets_require(struct api_call *call, const struct record *repository,
                                      json_t *secrets)
{
    if (!secrets && call->api->client_host)
        error_refuse(&call->err, "busy", EBUSY,
                     "client host '%s' hasn't received the repository password from a store member",
                     call->api->host);
    else if (!secrets)
        error_set(&call->err, ENOKEY,
                  "host '%s' can't retrieve the repository password from any store member. Run "
                  "this on a member: ferry backup repository add %.300s --password-file FILE",
                  call->api->host, repository->value.repository.location);
    return secrets;
}

// Outdated secrets are better than none, because often only a part of them has changed.
json_t *backup_secrets_get(struct api_call *call, const struct record *repository)
{
    json_t *own = backup_secrets_load(call->api, repository);
    json_t *newer = call->api->client_host || backup_secrets_are_current(own, repository)
                        ? NULL
                        : backup_secrets_fetch(call->api, repository);
    if (!newer)
        return backup_secrets_require(call, repository, own);
    json_decref(own);
    if (backup_secrets_save(call, repository->key.name, newer))
        call->err = (struct error){0}; // the next call fetches them again
    return newer;
}

int backup_secrets_lend(struct api_call *call, const char *name, const struct record *repository)
{
    const struct host_entry *host = record_view_host(&call->view, name);
    if (!host || !host->host.client || host->status.fenced)
        return 0;
    json_t *secrets = backup_secrets_get(call, repository), *result = call->result;
    if (!secrets)
        return -call->err.code;
    call->result = NULL;
    int r = reach_host(call, name, "backup.secrets",
                       json_pack("{s:s, s:o}", "location", repository->value.repository.location,
                                 "lent", secrets));
    json_decref(call->result);
    call->result = result;
    return r;
}

int api_backup_secrets(struct api_call *call)
{
    struct record repository;
    if (api_check_caller_is_host(call) ||
        backup_repository_find(call, api_text(call, "location"), &repository))
        return -call->err.code;
    if (json_object_get(call->params, "lent"))
        return backup_secrets_save(call, repository.key.name,
                                   json_object_get(call->params, "lent"));
    // Another host's request isn't passed on, or hosts would ask each other in a circle.
    call->result =
        call->caller->is_host
            ? backup_secrets_require(call, &repository, backup_secrets_load(call->api, &repository))
            : backup_secrets_get(call, &repository);
    return call->result ? 0 : -call->err.code;
}

bool backup_secrets_follow(struct api_call *call, const struct record_list *repositories)
{
    for (size_t i = 0; i < repositories->count; i++)
        json_decref(backup_secrets_get(call, &repositories->items[i]));
    auto_close int directory = backup_secrets_open(call->api, false);
    auto_free char **names = directory < 0 ? NULL : directory_names(directory, ".");
    for (char **name = names; name && *name; name++) {
        struct stat st;
        if (!record_list_find(repositories, *name)->value.mod &&
            fstatat(directory, *name, &st, 0) == 0 && st.st_mtime + UNRECORDED_SECONDS < time(NULL))
            unlinkat(directory, *name, 0);
    }
    return names && *names;
}
