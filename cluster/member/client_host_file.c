#include "cluster/member/client_host_file.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/text/hex.h"
#include "cluster/records/host_directory.h"

static const char head[] = "ferry-client-host 1";

bool client_host_file_exists(const char *directory)
{
    return host_file_exists(directory, "client-host");
}

void client_host_file_add(struct client_host_file *file, const char *address)
{
    bool printable = address[0];
    for (const char *at = address; *at; at++)
        printable = printable && *at > ' ' && *at < 127 && *at != ',';
    if (printable && file->count < CLIENT_HOST_MEMBERS)
        snprintf(file->members[file->count++], MEMBER_ADDRESS_SIZE, "%s", address);
}

static bool take_cluster(struct client_host_file *file, const char *digits)
{
    return strlen(digits) == 2 * sizeof(file->cluster) &&
           hex_parse(digits, file->cluster, sizeof(file->cluster));
}

static bool client_host_file_take_line(struct client_host_file *file, char *line, bool *cluster)
{
    line[strcspn(line, "\n")] = 0;
    if (strncmp(line, "cluster ", 8) == 0) {
        *cluster = take_cluster(file, line + 8);
        return *cluster;
    }
    if (strncmp(line, "member ", 7) == 0) {
        client_host_file_add(file, line + 7);
        return true;
    }
    if (strncmp(line, "id ", 3) != 0)
        return true; // a field of a later version
    file->id = hex_parse_id(line + 3);
    return file->id && strlen(line + 3) == 16;
}

int client_host_file_load(struct client_host_file *file, const char *directory, struct error *err)
{
    char path[PATH_MAX], line[MEMBER_ADDRESS_SIZE + 16] = "";
    bool cluster = false, good;
    snprintf(path, sizeof(path), "%s/client-host", directory);
    *file = (struct client_host_file){.id = 0};
    FILE *in = fopen(path, "re");
    if (!in)
        return error_set_errno(err, errno, "cannot read '%s'", path);
    good = fgets(line, sizeof(line), in) && strncmp(line, head, sizeof(head) - 1) == 0 &&
           line[sizeof(head) - 1] == '\n';
    while (good && fgets(line, sizeof(line), in))
        good = client_host_file_take_line(file, line, &cluster);
    fclose(in);
    if (good && cluster && file->id && file->count)
        return 0;
    return error_set(err, EINVAL,
                     "'%s' is corrupt or from a newer version of ferry. Remove this host with "
                     "`ferry cluster remove`, then rejoin with an empty data directory",
                     path);
}

int client_host_file_save(const struct client_host_file *file, const char *directory,
                          struct error *err)
{
    char text[CLIENT_HOST_MEMBERS * (MEMBER_ADDRESS_SIZE + 8) + 128];
    char cluster[2 * sizeof(file->cluster) + 1];
    int n = snprintf(text, sizeof(text), "%s\ncluster %s\nid %016" PRIx64 "\n", head,
                     hex_format(file->cluster, sizeof(file->cluster), cluster), file->id);
    for (unsigned i = 0; i < file->count; i++)
        n += snprintf(text + n, sizeof(text) - (size_t)n, "member %s\n", file->members[i]);
    return host_file_write(directory, "client-host", text, err);
}
