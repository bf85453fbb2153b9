#include "host/images/seed.h"

#include <ctype.h>
#include <fcntl.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/file_symbol.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/text/base64.h"
#include "base/text/hex.h"
#include "devices/net/net_mac.h"
#include "host/images/iso9660.h"

FILE_SYMBOL("seed_login_script", "programs/ferry-guest/prepare_login.sh");
FILE_SYMBOL("seed_shares_script", "programs/ferry-guest/mount_shares.sh");
FILE_SYMBOL("seed_identity_script", "programs/ferry-guest/identity.sh");
FILE_SYMBOL("seed_handler", "programs/ferry-guest/inherit_user_data.py");
extern const char seed_login_script[], seed_shares_script[], seed_identity_script[], seed_handler[];

enum { USER_LIMIT = 32 };

bool seed_user_is_valid(const char *name)
{
    static const char first[] = "abcdefghijklmnopqrstuvwxyz_",
                      others[] = "abcdefghijklmnopqrstuvwxyz0123456789_-";
    return *name && strchr(first, *name) && strspn(name, others) == strlen(name) &&
           strlen(name) <= USER_LIMIT;
}

int seed_check_user_data(const void *text, size_t length, struct error *err)
{
    static const struct {
        const char *text;
        size_t length;
    } beginnings[] = {
#define BEGINNING(text) {text, sizeof(text) - 1}
        BEGINNING("#cloud-config"),     BEGINNING("#!"),
        BEGINNING("#include"),          BEGINNING("#cloud-boothook"),
        BEGINNING("#part-handler"),     BEGINNING("## template: jinja"),
        BEGINNING("Content-Type: "),    BEGINNING("MIME-Version: "),
        BEGINNING("\x1f\x8b" /*gzip*/),
#undef BEGINNING
    };
    if (length > SEED_USER_DATA_LIMIT)
        return error_set(err, EINVAL, "too large (maximum: %d KiB)", SEED_USER_DATA_LIMIT / 1024);
    // cloud-init skips white space before a configuration, but a script wouldn't run with it.
    const char *mark = memmem(text, length, beginnings[0].text, beginnings[0].length);
    if (mark && mark == (const char *)text + strspn(text, " \t\r\n"))
        return 0;
    for (size_t i = 0; i < sizeof(beginnings) / sizeof(beginnings[0]); i++)
        if (length >= beginnings[i].length &&
            strncasecmp(text, beginnings[i].text, beginnings[i].length) == 0)
            return 0;
    return error_set(err, EINVAL,
                     "the first line must be a cloud-init header such as '#cloud-config', or "
                     "'#!/bin/sh' for a script");
}

void seed_make_host_name(const char *name, char *host, size_t size)
{
    snprintf(host, size, "%s", name);
    for (char *c = host; *c; c++)
        if (!isalnum((unsigned char)*c))
            *c = '-';
    for (size_t length = strlen(host); length && host[length - 1] == '-';)
        host[--length] = 0;
}

// ---- the files ----

static json_t *make_metadata(const struct seed *seed)
{
    char host[NAME_LIMIT + 1], uuid[UUID_TEXT_SIZE];
    json_t *keys = json_array();
    seed_make_host_name(seed->name, host, sizeof(host));
    for (const char *const *key = seed->keys; *key; key++)
        json_array_append_new(keys, json_string(*key));
    return json_pack("{s:s, s:s, s:o}", "instance-id", uuid_format(&seed->uuid, uuid),
                     "local-hostname", host, "public-keys", keys);
}

// If all NICs were optional, systemd-networkd-wait-online would ignore them, and delay each boot
// by its timeout of two minutes.
static bool seed_nic_is_optional(const struct seed *seed, unsigned index)
{
    for (unsigned i = 0; i < seed->network_count; i++)
        if (!seed->networks[i].optional)
            return seed->networks[index].optional;
    return index != 0;
}

// Names the NICs, so that the configuration works for all of cloud-init's back ends.
static json_t *make_network(const struct seed *seed)
{
    json_t *nics = json_object();
    for (unsigned i = 0; i < seed->network_count; i++) {
        char name[16], address[NET_MAC_TEXT_SIZE];
        snprintf(name, sizeof(name), "eth%u", i);
        net_mac_format(seed->networks[i].mac, address);
        json_object_set_new(nics, name,
                            json_pack("{s:{s:s}, s:s, s:b, s:b}", "match", "macaddress", address,
                                      "set-name", name, "dhcp4", 1, "optional",
                                      (int)seed_nic_is_optional(seed, i)));
    }
    return json_pack("{s:i, s:o}", "version", 2, "ethernets", nics);
}

// The distribution's default user is renamed, and keeps its groups, shell and privileges. Without
// a primary group, useradd would fail if the image has a group with the user's name.
static json_t *make_configuration(const struct seed *seed)
{
    json_t *configuration = json_pack(
        "{s:{s:s, s:s}, s:b, s:s}", "user", "name", seed->user, "primary_group", seed->user,
        "disable_root", strcmp(seed->user, "root") != 0, "manage_etc_hosts", "localhost");
    // To print the fingerprints, cloud-init would create .ssh in a shared home directory.
    json_object_set_new(configuration, "no_ssh_fingerprints", json_true());
    if (seed->host_key)
        json_object_set_new(configuration, "ssh_keys",
                            json_pack("{s:s, s:s}", "ed25519_private", seed->host_key,
                                      "ed25519_public", seed->public_host_key));
    return configuration;
}

// The script that runs in every boot. It mounts the shared folders, and starts ferry-guest.
static json_t *make_boot_script(const struct seed *seed)
{
    if (!seed->has_program)
        return json_sprintf("%smount_shares\n", seed_shares_script);
    return json_sprintf("%s%sstart %s\n", seed_shares_script, seed_program_script(), seed->user);
}

static json_t *make_vendor_data(const struct seed *seed)
{
    json_auto_t *configuration = make_configuration(seed);
    auto_free char *text = json_dumps(configuration, JSON_COMPACT);
    char machine_id[2 * sizeof(seed->uuid.bytes) + 1] = "";
    if (seed->is_of_clone)
        hex_format(seed->uuid.bytes, sizeof(seed->uuid.bytes), machine_id);
    return json_pack("[{s:s, s:s}, {s:s, s:s+++++}, {s:s, s:o}]", "type", "text/cloud-config",
                     "content", text, "type", "text/cloud-boothook", "content", seed_login_script,
                     "prepare_login ", seed->user, " ", machine_id,
                     seed->inherits_user_data ? " inherited\n" : "\n", "type",
                     "text/cloud-boothook", "content", make_boot_script(seed));
}

// ---- the file system ----

// Formats JSON, which is also valid YAML. Consumes `value`; NULL means that memory ran out. The
// caller frees the result, which is then NULL, too.
static char *format_json(const char *first_line, json_t *value)
{
    auto_free char *json = value ? json_dumps(value, JSON_INDENT(2)) : NULL;
    char *text;
    json_decref(value);
    return json && asprintf(&text, "%s%s\n", first_line, json) >= 0 ? text : NULL;
}

// Wraps inherited user data in inherit_user_data.py. Returns NULL if memory is exhausted.
static char *make_part_handler(const struct seed *seed)
{
    json_t *values = json_pack("{s:s, s:o}", "script", seed_login_script, "original",
                               base64_to_json(seed->user_data, seed->user_data_length));
    auto_free char *head = format_json("#part-handler\nSEED = ", values);
    char *text;
    return head && asprintf(&text, "%s%s", head, seed_handler) >= 0 ? text : NULL;
}

static int seed_write_image(const char *path, const uint8_t *image, size_t length,
                            struct error *err)
{
    int fd = path_open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot create cloud-init seed '%s'", path);
    int r = file_stream_write(fd, image, length);
    if (!r && fsync(fd) != 0)
        r = -errno;
    if (close(fd) != 0 && !r)
        r = -errno;
    if (!r)
        return 0;
    path_remove(path);
    return error_set_errno(err, -r, "cannot write cloud-init seed '%s'", path);
}

int seed_write(const struct seed *seed, const char *path, struct error *err)
{
    auto_free char *metadata = format_json("", make_metadata(seed));
    auto_free char *network = format_json("", make_network(seed));
    auto_free char *vendor_data = format_json("#cloud-config-archive\n", make_vendor_data(seed));
    auto_free uint8_t *image = NULL;
    size_t length, program_length;
    const void *program = seed_program(&program_length);
    const char *data = seed->user_data ?: SEED_NO_USER_DATA;
    const size_t data_length = seed->user_data ? seed->user_data_length : strlen(data);
    const bool wraps = seed->user_data && seed->inherits_user_data;
    auto_free char *handler = wraps ? make_part_handler(seed) : NULL;
    if (metadata && network && vendor_data && (handler || !wraps)) {
        const struct iso9660_file files[] = {
            {"meta-data", metadata, strlen(metadata)},
            {"network-config", network, strlen(network)},
            {SEED_ORIGINAL_DATA, data, data_length},
            {"user-data", handler ?: data, handler ? strlen(handler) : data_length},
            {"vendor-data", vendor_data, strlen(vendor_data)},
            {"vendor-identity", seed_identity_script, strlen(seed_identity_script)},
            {"vendor-program", program, program_length},
            {"vendor-shares", seed_shares_script, strlen(seed_shares_script)},
        };
        // The last two files are only for machines with a guest agent.
        const size_t count = sizeof(files) / sizeof(files[0]) - (seed->has_program ? 0 : 2);
        image = iso9660_create("CIDATA", files, count, &length);
    }
    return image
               ? seed_write_image(path, image, length, err)
               : error_set(err, ENOMEM, "cannot create cloud-init seed '%s': out of memory", path);
}

bool seed_has_fixed_shares(const char *path)
{
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    auto_free char *data = NULL;
    if (fd < 0 || iso9660_read(fd, "vendor-data", SEED_USER_DATA_LIMIT, &data, &(size_t){0}) != 0)
        return false;
    return data && strstr(data, "prepare_login") && !strstr(data, "io.ferry.share:");
}

int seed_write_early_script(const char *script, const char *path, struct error *err)
{
    // With the mode "local", cloud-init doesn't wait for networks.
    static const char metadata[] = "{\"instance-id\": \"ferry\", \"dsmode\": \"local\"}\n";
    const struct iso9660_file files[] = {{"meta-data", metadata, sizeof(metadata) - 1},
                                         {"user-data", script, strlen(script)}};
    size_t length;
    auto_free uint8_t *image =
        iso9660_create("CIDATA", files, sizeof(files) / sizeof(files[0]), &length);
    return image
               ? seed_write_image(path, image, length, err)
               : error_set(err, ENOMEM, "cannot create cloud-init seed '%s': out of memory", path);
}

// ---- credentials ----

#define CREDENTIAL "io.systemd.credential.binary:"
static const char *const credential_names[SEED_CREDENTIALS] = {
    CREDENTIAL "system.hostname=", CREDENTIAL "ssh.authorized_keys.root=",
    CREDENTIAL "tmpfiles.extra="};

bool seed_is_credential(const char *text)
{
    for (int i = 0; i < SEED_CREDENTIALS; i++)
        if (strncmp(text, credential_names[i], strlen(credential_names[i])) == 0)
            return true;
    return false;
}

// Formats io.systemd.credential.binary:NAME=BASE64.
static char *make_credential(const char *name, const char *value)
{
    json_auto_t *encoded = value ? base64_to_json(value, strlen(value)) : NULL;
    char *credential;
    if (!encoded || asprintf(&credential, "%s%s", name, json_string_value(encoded)) < 0)
        return NULL;
    return credential;
}

static char *join_keys(const char *const *keys)
{
    size_t size = 1;
    for (const char *const *key = keys; *key; key++)
        size += strlen(*key) + 1;
    char *text = malloc(size), *end = text;
    for (const char *const *key = keys; text && *key; key++)
        end += sprintf(end, "%s\n", *key);
    if (text)
        *end = 0;
    return text;
}

// Lines of tmpfiles.d(5) that write the host key.
static char *make_host_key_lines(const struct seed *seed)
{
    static const char path[] = "/etc/ssh/ssh_host_ed25519_key";
    json_auto_t *encoded = base64_to_json(seed->host_key, strlen(seed->host_key));
    char *lines;
    if (!encoded || asprintf(&lines, "f+~ %s 0600 root root - %s\nf+ %s.pub 0644 root root - %s\n",
                             path, json_string_value(encoded), path, seed->public_host_key) < 0)
        return NULL;
    return lines;
}

int seed_credentials(const struct seed *seed, char *credentials[SEED_CREDENTIALS])
{
    char host[NAME_LIMIT + 1];
    auto_free char *keys = join_keys(seed->keys);
    // systemd rewrites the key at every boot, which would replace one that the user data installs.
    const bool has_key = seed->host_key && !(seed->user_data && seed->has_program);
    auto_free char *lines = has_key ? make_host_key_lines(seed) : NULL;
    seed_make_host_name(seed->name, host, sizeof(host));
    credentials[0] = make_credential(credential_names[0], host);
    credentials[1] = make_credential(credential_names[1], keys);
    credentials[2] = has_key ? make_credential(credential_names[2], lines) : NULL;
    if (credentials[0] && credentials[1] && (credentials[2] || !has_key))
        return 0;
    for (int i = 0; i < SEED_CREDENTIALS; i++) {
        free(credentials[i]);
        credentials[i] = NULL;
    }
    return -ENOMEM;
}
