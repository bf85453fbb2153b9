#include "programs/ferry/cluster/cluster_access.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "cluster/member/subject.h"

bool cluster_access_is_none(const struct common_options *common)
{
    return common->cluster && strcmp(common->cluster, "none") == 0;
}

bool cluster_access_is_elsewhere(const struct common_options *common)
{
    // Options override the environment.
    return common->cluster && common->cluster[0] && !cluster_access_is_none(common) &&
           !(common->runtime_dir && common->cluster == getenv("FERRY_CLUSTER"));
}

bool cluster_access_is_chosen(const struct common_options *common)
{
    return cluster_access_is_elsewhere(common) && common->cluster != getenv("FERRY_CLUSTER");
}

// ---- addresses and certificates ----

static int take_list(struct cluster_access *access, const char *list, struct error *err)
{
    int r = 0;
    while (*list && !r) {
        size_t length = strcspn(list, ",");
        r = cluster_access_add_address(access, list, length, err);
        list += length + (list[length] == ',');
    }
    if (!r && !access->count)
        r = error_set(err, EINVAL, "--cluster requires an address (tls://HOST:PORT)");
    return r;
}

static int cluster_access_choose_directory(struct cluster_access *access, const char *given,
                                           struct error *err)
{
    const char *config = getenv("XDG_CONFIG_HOME"), *home = getenv("HOME");
    int n;
    if (given && given[0])
        n = snprintf(access->directory, sizeof(access->directory), "%s", given);
    else if (config && config[0] == '/')
        n = snprintf(access->directory, sizeof(access->directory), "%s/ferry/cluster", config);
    else
        n = snprintf(access->directory, sizeof(access->directory), "%s/.config/ferry/cluster",
                     home ? home : "");
    return n < 0 || (size_t)n >= sizeof(access->directory)
               ? error_set(err, ENAMETOOLONG, "the certificate directory path is too long")
               : 0;
}

static int cluster_access_find(struct cluster_access *access, const struct common_options *common,
                               struct error *err)
{
    const char *cluster = common->cluster;
    struct stat st;
    if (common->runtime_dir)
        return error_set(
            err, EINVAL,
            "--cluster (a remote cluster) and --runtime-dir (this host) cannot be used together");
    if (strncmp(cluster, "tls://", 6) == 0) {
        int r = cluster_access_choose_directory(access, common->certificates, err);
        return r ? r : take_list(access, cluster, err);
    }
    if (stat(cluster, &st) != 0 || !S_ISDIR(st.st_mode))
        return error_set(
            err, ENOENT,
            "invalid cluster address '%s': expected tls://HOST:PORT or a directory created by "
            "`ferry cluster client-certificate`",
            cluster);
    if (common->certificates && common->certificates != getenv("FERRY_CERTIFICATES"))
        return error_set(err, EINVAL,
                         "--certificates can't be used when --cluster is a directory ('%s'). Omit "
                         "it, or use --cluster tls://HOST:PORT",
                         cluster);
    return cluster_access_choose_directory(access, cluster, err);
}

int cluster_access_open(struct cluster_access *access, const struct common_options *common,
                        struct error *err)
{
    *access = (struct cluster_access){.count = 0};
    int r = cluster_access_find(access, common, err);
    return r ? r : cluster_access_load(access, err);
}

bool cluster_access_is_tenant(const struct common_options *common)
{
    struct cluster_access access = {.count = 0};
    struct tls_subject subject;
    struct error ignored;
    char path[PATH_MAX + 16];
    if (!cluster_access_is_elsewhere(common) || cluster_access_find(&access, common, &ignored))
        return false;
    snprintf(path, sizeof(path), "%s/cert.pem", access.directory);
    return tls_file_subject(tls_source(path), &subject, &ignored) == 0 &&
           subject_tenant(&subject)[0];
}
