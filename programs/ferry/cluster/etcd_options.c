#include "programs/ferry/cluster/etcd_options.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/named_file.h"
#include "base/net/host_port.h"

enum { FILE_MAX = 256 << 10 };

static const char scheme[] = "etcd://";

static int etcd_options_read_text(json_t *location, const char *name, const char *path,
                                  struct error *err)
{
    if (!path)
        return 0;
    auto_free char *text = NULL;
    const int r = named_file_read(path, FILE_MAX, &text, NULL, err);
    if (r)
        return r;
    if (strcmp(name, "password") == 0)
        text[strcspn(text, "\r\n")] = 0;
    if (json_object_set_new(location, name, json_string(text)))
        return error_set(err, EINVAL, "'%s' is not a text file", path);
    return 0;
}

// Adds the endpoints and the prefix of a URL.
static int take_url(const struct etcd_location *options, json_t *location, struct error *err)
{
    bool tls = options->ca || options->certificate;
    const char *at = options->url + sizeof(scheme) - 1;
    json_t *endpoints = json_array();
    struct host_port known;
    size_t length = 0;
    json_object_set_new(location, "endpoints", endpoints);
    if (strncmp(options->url, scheme, sizeof(scheme) - 1) != 0)
        return error_set(err, EINVAL, "invalid --store URL '%s': must start with etcd://",
                         options->url);
    for (; *at && *at != '/'; at += length + (at[length] == ',')) {
        char one[300];
        length = strcspn(at, ",/");
        snprintf(one, sizeof(one), "%.*s", (int)length, at);
        if (strchr(one, '@'))
            return error_set(
                err, EINVAL,
                "--store must not contain credentials: use --store-user and --store-password");
        if (!host_port_parse(one, &known))
            return error_set(err, EINVAL, "invalid --store endpoint '%s': expected HOST:PORT", one);
        json_array_append_new(endpoints, json_sprintf("%s://%s", tls ? "https" : "http", one));
    }
    if (!json_array_size(endpoints) || !at[0] || !at[1])
        return error_set(err, EINVAL,
                         "invalid --store URL '%s': expected endpoints and a prefix, as in "
                         "etcd://10.0.0.1:2379/ferry",
                         options->url);
    json_object_set_new(location, "prefix",
                        json_sprintf("%s%s", at, at[strlen(at) - 1] == '/' ? "" : "/"));
    return 0;
}

int etcd_location_read(const struct etcd_location *options, json_t **out, struct error *err)
{
    *out = NULL;
    if (!options->url)
        return options->ca || options->certificate || options->key || options->user ||
                       options->password
                   ? error_set(err, EINVAL, "the --store-* options require --store")
                   : 0;
    json_t *location = json_object();
    int r = take_url(options, location, err);
    if (!r && !options->certificate != !options->key)
        r = error_set(err, EINVAL, "--store-cert and --store-key must be used together");
    if (!r)
        r = etcd_options_read_text(location, "ca", options->ca, err);
    if (!r)
        r = etcd_options_read_text(location, "certificate", options->certificate, err);
    if (!r)
        r = etcd_options_read_text(location, "key", options->key, err);
    if (!r)
        r = etcd_options_read_text(location, "password", options->password, err);
    if (!r && options->user)
        json_object_set_new(location, "user", json_string(options->user));
    if (r)
        json_decref(location);
    else
        *out = location;
    return r;
}
