#include "cluster/member/host_files.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cluster/member/member.h"

struct retired_credentials {
    LIST_ENTRY(retired_credentials) link;
    struct tls_credentials *tls;
};

// ---- files ----

int member_write_tls_file(const char *directory, const char *name, const char *text,
                          struct error *err)
{
    char path[PATH_MAX];
    int n = snprintf(path, sizeof(path), "%s/tls", directory);
    if (n < 0 || (size_t)n >= sizeof(path))
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", directory);
    if (mkdir(path, 0700) != 0 && errno != EEXIST)
        return error_set_errno(err, errno, "cannot create '%s'", path);
    return host_file_write(path, name, text, err);
}

int member_write_host_tls(const char *directory, const char *ca, const char *own, const char *key,
                          struct error *err)
{
    int r = member_write_tls_file(directory, "host.key", key, err);
    if (!r)
        r = member_write_tls_file(directory, "host.pem", own, err);
    return r ? r : member_write_tls_file(directory, "ca.pem", ca, err);
}

// ---- credentials ----

int member_tls_load(const struct member_options *o, struct tls_credentials **tls,
                    struct retired_list *retired, struct error *err)
{
    struct tls_credentials *new = NULL;
    struct retired_credentials *old = malloc(sizeof(*old));
    int r = old ? tls_credentials_load(&new, tls_source(o->tls_certificate), tls_source(o->tls_key),
                                       tls_source(o->tls_ca), err)
                : error_set(err, ENOMEM, "out of memory");
    if (r) {
        free(old);
        return r;
    }
    old->tls = *tls;
    LIST_INSERT_HEAD(retired, old, link);
    *tls = new;
    return 0;
}

void member_tls_free_retired(struct retired_list *retired)
{
    struct retired_credentials *old;
    while ((old = LIST_FIRST(retired))) {
        LIST_REMOVE(old, link);
        tls_credentials_free(old->tls);
        free(old);
    }
}
