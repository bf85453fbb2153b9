#include "cluster/member/etcd/etcd_file.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/text/hex.h"
#include "cluster/member/host_files.h"
#include "cluster/records/host_directory.h"

enum { VERSION = 1 };

static const char *const certificate_fields[] = {"ca", "certificate", "key"};

bool etcd_file_exists(const char *directory)
{
    return host_file_exists(directory, "etcd.json");
}

static int take_endpoints(struct etcd_options *options, const json_t *list, struct error *err)
{
    const json_t *value;
    size_t i;
    json_array_foreach (list, i, value) {
        const char *url = json_string_value(value);
        if (url && strchr(url, '@')) // the endpoints appear in messages
            return error_set(
                err, EINVAL,
                "etcd endpoints can't contain credentials. Use 'user' and 'password' instead");
        if (!url || strlen(url) >= ETCD_URL_SIZE || options->endpoint_count == ETCD_ENDPOINTS_MAX ||
            (strncmp(url, "http://", 7) != 0 && strncmp(url, "https://", 8) != 0))
            return error_set(err, EINVAL, "invalid etcd endpoint '%.100s'", url ? url : "");
        strcpy(options->endpoints[options->endpoint_count++], url);
    }
    return options->endpoint_count ? 0 : error_set(err, EINVAL, "no etcd endpoints specified");
}

// libcurl reads certificates from files.
static int write_certificates(struct etcd_file *file, const char *directory, struct error *err)
{
    const char **paths[] = {&file->options.ca, &file->options.certificate, &file->options.key};
    for (int i = 0; i < 3; i++) {
        const char *text = json_string_value(json_object_get(file->json, certificate_fields[i]));
        char name[64];
        if (!text)
            continue;
        snprintf(name, sizeof(name), "etcd-%s.pem", certificate_fields[i]);
        int r = member_write_tls_file(directory, name, text, err);
        if (r)
            return r;
        if (asprintf(&file->paths[i], "%s/tls/%s", directory, name) < 0) {
            file->paths[i] = NULL;
            return error_set(err, ENOMEM, "out of memory");
        }
        *paths[i] = file->paths[i];
    }
    return 0;
}

int etcd_file_take(struct etcd_file *file, const json_t *store, const char *directory,
                   struct error *err)
{
    const char *prefix = json_string_value(json_object_get(store, "prefix"));
    *file = (struct etcd_file){.json = json_deep_copy(store)};
    if (!prefix || !*prefix || strlen(prefix) >= ETCD_PREFIX_SIZE ||
        prefix[strlen(prefix) - 1] != '/')
        return error_set(err, EINVAL, "the etcd prefix must end with '/'");
    strcpy(file->prefix, prefix);
    file->options.user = json_string_value(json_object_get(file->json, "user"));
    file->options.password = json_string_value(json_object_get(file->json, "password"));
    int r = take_endpoints(&file->options, json_object_get(store, "endpoints"), err);
    return r ? r : write_certificates(file, directory, err);
}

int etcd_file_load(struct etcd_file *file, const char *directory, struct error *err)
{
    char path[PATH_MAX];
    json_error_t fault;
    snprintf(path, sizeof(path), "%s/etcd.json", directory);
    *file = (struct etcd_file){.id = 0};
    json_auto_t *json = json_load_file(path, 0, &fault);
    const char *cluster = json_string_value(json_object_get(json, "cluster"));
    const char *id = json_string_value(json_object_get(json, "id"));
    int r = 0;
    if (!json && fault.line > 0) // don't quote the text, which may contain the password
        r = error_set(err, EINVAL, "invalid JSON in '%s' at line %d", path, fault.line);
    else if (!json)
        r = error_set(err, EINVAL, "cannot read '%s': %s", path, fault.text);
    else if (json_integer_value(json_object_get(json, "v")) != VERSION)
        r = error_set(err, EPROTONOSUPPORT, "'%s' is from a newer version of ferry", path);
    else
        r = etcd_file_take(file, json, directory, err);
    if (r)
        return r;
    const bool is_complete = cluster && strlen(cluster) == 2 * sizeof(file->cluster) && id &&
                             hex_parse(cluster, file->cluster, sizeof(file->cluster));
    if (is_complete)
        file->id = hex_parse_id(id);
    if (!is_complete || !file->id)
        return error_set(err, EINVAL, "'%s' is corrupt. This host must rejoin the cluster", path);
    return 0;
}

int etcd_file_save(const struct etcd_file *file, const char *directory, struct error *err)
{
    char cluster[2 * sizeof(file->cluster) + 1];
    json_auto_t *json = json_copy(file->json);
    json_object_set_new(json, "v", json_integer(VERSION));
    json_object_set_new(json, "cluster",
                        json_string(hex_format(file->cluster, sizeof(file->cluster), cluster)));
    json_object_set_new(json, "id", json_sprintf("%016" PRIx64, file->id));
    auto_free char *text = json_dumps(json, JSON_INDENT(2));
    return text ? host_file_write(directory, "etcd.json", text, err)
                : error_set(err, ENOMEM, "out of memory");
}

void etcd_file_free(struct etcd_file *file)
{
    json_decref(file->json);
    for (int i = 0; i < 3; i++)
        free(file->paths[i]);
    *file = (struct etcd_file){.id = 0};
}
