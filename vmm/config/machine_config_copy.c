// Copies, finds and replaces the parts of a configuration.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text/text_list.h"
#include "vmm/config/machine_config_internal.h"

int machine_config_set_text(char **member, const char *text, struct error *err)
{
    char *copy = text ? strdup(text) : NULL;
    if (text && !copy)
        return error_set(err, ENOMEM, "out of memory");
    free(*member);
    *member = copy;
    return 0;
}

// Replaces a borrowed string by a copy. Without memory it becomes NULL, and *is_whole false.
static void config_own_text(char **text, bool *is_whole)
{
    if (!*text)
        return;
    *text = strdup(*text);
    *is_whole = *is_whole && *text;
}

static void config_own_disk(struct disk_config *disk, bool *is_whole)
{
    config_own_text(&disk->path, is_whole);
    config_own_text(&disk->base, is_whole);
    for (unsigned i = 0; i < DISK_BACKING_LIMIT; i++)
        config_own_text(&disk->backing[i], is_whole);
}

static void config_own_net(struct net_config *net, bool *is_whole)
{
    config_own_text(&net->interface, is_whole);
    config_own_text(&net->forwards, is_whole);
    config_own_text(&net->allow, is_whole);
}

int machine_config_copy(struct machine_config *to, const struct machine_config *from,
                        struct error *err)
{
    bool is_whole = true;
    if (to == from)
        return 0;
    machine_config_free(to);
    *to = *from;
    json_incref(to->path_rules);
    char **const texts[] = {&to->kernel,           &to->initrd,    &to->append,
                            &to->firmware_vars,    &to->cpu_model, &to->vsock.socket,
                            &to->secret_oem_string};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        config_own_text(texts[i], &is_whole);
    for (unsigned i = 0; i < to->oem_string_count; i++)
        config_own_text(&to->oem_strings[i], &is_whole);
    for (unsigned i = 0; i < to->disk_count; i++)
        config_own_disk(&to->disks[i], &is_whole);
    for (unsigned i = 0; i < to->net_count; i++)
        config_own_net(&to->nets[i], &is_whole);
    for (unsigned i = 0; i < to->share_count; i++) {
        config_own_text(&to->shares[i].path, &is_whole);
        config_own_text(&to->shares[i].tag, &is_whole);
        config_own_text(&to->shares[i].mount, &is_whole);
    }
    if (is_whole)
        return 0;
    machine_config_free(to);
    return error_set(err, ENOMEM, "out of memory");
}

// ---- disks and NICs ----

int machine_config_append_disk(struct machine_config *config, const struct disk_config *like,
                               unsigned number, struct error *err)
{
    struct disk_config disk = *like;
    bool is_whole = true;
    disk.number = number;
    config_own_disk(&disk, &is_whole);
    if (is_whole)
        return config_add_disk(config, &disk, err);
    config_free_disk(&disk);
    return error_set(err, ENOMEM, "out of memory");
}

int machine_config_append_net(struct machine_config *config, const struct net_config *like,
                              unsigned number, struct error *err)
{
    struct net_config net = *like;
    bool is_whole = true;
    net.number = number;
    net.queues = net.queues ? net.queues : 1;
    config_own_net(&net, &is_whole);
    if (is_whole)
        return config_add_net(config, &net, err);
    config_free_net(&net);
    return error_set(err, ENOMEM, "out of memory");
}

struct disk_config *machine_config_find_path(const struct machine_config *config, const char *path)
{
    for (unsigned i = 0; config && path && i < config->disk_count; i++)
        if (strcmp(config->disks[i].path, path) == 0)
            return (struct disk_config *)&config->disks[i];
    return NULL;
}

struct disk_config *machine_config_find_identity(const struct machine_config *config,
                                                 const struct disk_identity *identity)
{
    for (unsigned i = 0; config && i < config->disk_count; i++)
        if (disk_identity_same_disk(&config->disks[i].identity, identity))
            return (struct disk_config *)&config->disks[i];
    return NULL;
}

struct disk_config *machine_config_match_disk(const struct machine_config *config,
                                              const struct disk_config *disk)
{
    const struct disk_config *match = NULL;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *own = &config->disks[i];
        const bool have_uuids =
            disk_identity_is_set(&own->identity) && disk_identity_is_set(&disk->identity);
        const bool is_same = have_uuids ? disk_identity_same_disk(&own->identity, &disk->identity)
                                        : strcmp(own->path, disk->path) == 0;
        // A read-only file can be attached twice, so prefer the disk with the same number.
        if (is_same && (!match || own->number == disk->number))
            match = own;
    }
    return (struct disk_config *)match;
}

struct net_config *machine_config_match_net(const struct machine_config *config,
                                            const struct machine_config *other,
                                            const struct net_config *net_of_other)
{
    uint8_t wanted[6], mac[6];
    machine_config_net_mac(other, (unsigned)(net_of_other - other->nets), wanted);
    for (unsigned i = 0; i < machine_config_nic_count(config); i++) {
        machine_config_net_mac(config, i, mac);
        if (memcmp(mac, wanted, sizeof(mac)) == 0)
            return (struct net_config *)&config->nets[i];
    }
    return NULL;
}

unsigned machine_config_nic_count(const struct machine_config *config)
{
    return config->net_count && config->nets[0].kind == NET_NONE ? 0 : config->net_count;
}

static bool config_same_json(json_t *a, json_t *b)
{
    const bool is_same = json_equal(a, b);
    json_decref(a);
    json_decref(b);
    return is_same;
}

bool disk_config_equal(const struct disk_config *a, const struct disk_config *b)
{
    return a && b && config_same_json(disk_config_to_json(a), disk_config_to_json(b));
}

bool net_config_equal(const struct net_config *a, const struct net_config *b)
{
    return a && b && config_same_json(net_config_to_json(a), net_config_to_json(b));
}

// ---- IDs ----

const char *device_id_format(const char *kind, unsigned number, char out[DEVICE_ID_SIZE])
{
    snprintf(out, DEVICE_ID_SIZE, "%s%u", kind, number);
    return out;
}

int disk_id_parse(const char *id)
{
    return id ? config_parse_id("disk", id) : -1;
}

int net_id_parse(const char *id)
{
    return id ? config_parse_id("net", id) : -1;
}

struct disk_config *machine_config_find_disk_id(const struct machine_config *config, const char *id)
{
    const int number = disk_id_parse(id);
    return number < 0 ? NULL : machine_config_find_disk(config, (unsigned)number);
}

struct net_config *machine_config_find_net_id(const struct machine_config *config, const char *id)
{
    const int number = net_id_parse(id);
    return number < 0 ? NULL : machine_config_find_net(config, (unsigned)number);
}

bool machine_config_has_device(const struct machine_config *config, const char *id)
{
    return machine_config_find_disk_id(config, id) || machine_config_find_net_id(config, id);
}

int machine_config_remove_device(struct machine_config *config, const char *id, struct error *err)
{
    const struct disk_config *disk = machine_config_find_disk_id(config, id);
    if (disk) {
        machine_config_remove_disk(config, (unsigned)(disk - config->disks));
        return 0;
    }
    for (unsigned i = 0; i < config->net_count; i++) {
        if ((int)config->nets[i].number == net_id_parse(id)) {
            machine_config_remove_net(config, i);
            return 0;
        }
    }
    return config_refuse_device_id(config, id, err);
}

int config_refuse_device_id(const struct machine_config *config, const char *id, struct error *err)
{
    const unsigned count = config->disk_count + machine_config_nic_count(config);
    char devices[400] = "";
    for (unsigned i = 0; i < count; i++)
        text_list_add(devices, sizeof(devices), i + 1 == count ? " and " : ", ", "%s",
                      i < config->disk_count ? DISK_ID(config->disks[i].number)
                                             : NET_ID(config->nets[i - config->disk_count].number));
    return error_set(err, ENOENT, "device '%.40s' not found%s%s", id,
                     count ? ". Available devices: " : "", devices);
}
