#include "programs/ferry/options/set_options.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/crc32c.h"
#include "base/text/shell.h"
#include "host/disks/inventory.h"
#include "host/machines/login.h"
#include "programs/ferry/port.h"
#include "programs/ferry/report/set_report.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/nic_changes.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/helpers/port_forward.h"

#define MEMBER(m) offsetof(struct machine_config, m), sizeof(((struct machine_config *)0)->m)

// The options whose value replaces a setting. A setting is a member of configurations, or a part of
// one that has no strings.
static const struct set_setting {
    const char *option;
    config_members member;
    bool is_removable; // --remove gives it its default
    size_t offset, size;
} settings[] = {
    {.option = "memory", .member = CONFIG_MEMORY},
    {.option = "cpus", .member = CONFIG_CPUS},
    {.option = "max-cpus", .member = CONFIG_MAX_CPUS, .is_removable = true},
    {.option = "max-memory", .member = CONFIG_MAX_MEMORY, .is_removable = true},
    {.option = "resizable", .member = CONFIG_RESIZABLE, .is_removable = true},
    {.option = "fixed-size", .member = CONFIG_MAXIMUMS},
    {.option = "cpu", .member = CONFIG_CPU_MODEL},
    {.option = "nested", .is_removable = true}, // a part of the CPU model
    {.option = "kernel", .member = CONFIG_KERNEL},
    {.option = "initrd", .member = CONFIG_INITRD, .is_removable = true},
    {.option = "append", .member = CONFIG_APPEND, .is_removable = true},
    {.option = "firmware", .member = CONFIG_FIRMWARE},
    {.option = "firmware-vars", .member = CONFIG_FIRMWARE_VARS, .is_removable = true},
    {.option = "boot", .member = CONFIG_BOOT, .is_removable = true},
    {.option = "screen", .member = CONFIG_SCREEN, .is_removable = true},
    {.option = "no-screen", .member = CONFIG_SCREEN},
    {.option = "balloon", .member = CONFIG_BALLOON, .is_removable = true},
    {.option = "vsock", .member = CONFIG_VSOCK, .is_removable = true},
    {.option = "on-reboot", .member = CONFIG_ON_REBOOT},
    {.option = "on-triple-fault", .member = CONFIG_ON_TRIPLE_FAULT},
    {.option = "on-panic", .member = CONFIG_ON_PANIC},
    {.option = "debug-exit", .member = CONFIG_DEBUG_EXIT, .is_removable = true},
    {.option = "force", .member = CONFIG_FORCE, .is_removable = true},
    {"prealloc", 0, true, MEMBER(tuning.prealloc)},
    {"hugepages", 0, true, MEMBER(tuning.hugepages)},
    {"numa-node", 0, true, MEMBER(tuning.has_numa_node)},
    {"io-affinity", 0, true, MEMBER(tuning.has_io_affinity)},
    {0},
};

// ---- options ----

bool set_options_have(const struct set_options *o, const char *name)
{
    if (strcmp(name, "force") == 0 && o->forces_removal)
        return false;
    return options_is_given(o->command, o->common.given, name);
}

// Parses "ID,OPTION...". Returns 1 if the text doesn't start with an ID that parse_id() accepts.
static int set_options_add_edit(struct set_options *o, int (*parse_id)(const char *id),
                                const char *text, struct error *err)
{
    char id[DEVICE_ID_SIZE];
    const size_t length = strcspn(text, ",");
    snprintf(id, sizeof(id), "%.*s", (int)length, text);
    if (parse_id(id) < 0)
        return 1;
    const bool is_disk = parse_id == disk_id_parse;
    if (!text[length])
        return error_set(
            err, EINVAL, "specify what to change, for example %s,%s. To attach a %s%s instead", id,
            is_disk ? "size=+5G" : "link=down",
            is_disk ? "file with that name, use ./" : "network with that name, use network=", id);
    unsigned i = 0;
    while (i < o->edit_count && strcmp(o->edits[i].id, id) != 0)
        i++;
    if (i == SET_REMOVALS_LIMIT)
        return error_set(err, EINVAL, "too many devices (maximum: %d)", SET_REMOVALS_LIMIT);
    if (i == o->edit_count)
        strcpy(o->edits[o->edit_count++].id, id);
    return device_edit_parse(&o->edits[i], text + length + 1, err);
}

static struct set_options *set_options_of(void *added)
{
    return (void *)((char *)added - offsetof(struct set_options, added));
}

int set_options_add_disk(void *added, const char *text, struct error *err)
{
    const int length = (int)strcspn(text, ",");
    if ((length == 3 && strncmp(text, "vd", 2) == 0) || strncmp(text, "root,", 5) == 0)
        return error_set(err, EINVAL,
                         "invalid disk ID '%.*s'. Use an ID from `ferry info`, such as disk0, or "
                         "./%.*s for a file",
                         length, text, length, text);
    const int r = set_options_add_edit(set_options_of(added), disk_id_parse, text, err);
    return r == 1 ? machine_option_add_disk(added, text, err) : r;
}

int set_options_grow_root(void *values, const char *text, struct error *err)
{
    char edit[80];
    snprintf(edit, sizeof(edit), "disk0,size=%s", text);
    return set_options_add_edit(values, disk_id_parse, edit, err);
}

int set_options_add_net(void *added, const char *text, struct error *err)
{
    struct set_options *o = set_options_of(added);
    const int r = set_options_add_edit(o, net_id_parse, text, err);
    if (r != 1)
        return r;
    const size_t digits = strncmp(text, "net", 3) == 0 ? strspn(text + 3, "0123456789") : 0;
    return digits && text[3 + digits] == '=' ? machine_config_set_net(&o->nics, text, err)
                                             : machine_config_add_net(added, text, err);
}

static const struct set_setting *set_options_find_removable(const char *name)
{
    for (const struct set_setting *setting = settings; setting->option; setting++)
        if (setting->is_removable && strcmp(setting->option, name) == 0)
            return setting;
    return NULL;
}

bool set_options_remove(const struct set_options *o, const char *id)
{
    for (unsigned i = 0; i < o->removal_count; i++)
        if (strcmp(o->removals[i], id) == 0)
            return true;
    return false;
}

int set_options_add_removal(void *values, const char *text, struct error *err)
{
    struct set_options *o = values;
    if (set_options_remove(o, text))
        return 0;
    if (o->removal_count + o->cleared_count == SET_REMOVALS_LIMIT)
        return error_set(err, EINVAL, "too many devices (maximum: %d)", SET_REMOVALS_LIMIT);
    if (disk_id_parse(text) >= 0 || net_id_parse(text) >= 0)
        o->removals[o->removal_count++] = text;
    else
        o->cleared[o->cleared_count++] = text;
    return 0;
}

int set_options_close_port(void *values, const char *text, struct error *err)
{
    struct set_options *o = values;
    if (o->closed_count == PORT_FORWARDS_LIMIT)
        return error_set(err, EINVAL, "too many ports (maximum: %d)", PORT_FORWARDS_LIMIT);
    o->closed_ports[o->closed_count++] = text;
    return 0;
}

bool set_options_are_empty(const struct set_options *o)
{
    for (const struct set_setting *setting = settings; setting->option; setting++)
        if (set_options_have(o, setting->option))
            return false;
    return !o->cpu_time && !o->edit_count && !o->removal_count && !o->cleared_count &&
           !o->closed_count && !o->options.port_count && !o->nics.net_count &&
           !o->added.disk_count && !o->added.net_count && !o->added.share_count &&
           !set_options_have(o, "agent");
}

bool set_options_rule(const struct set_options *o)
{
    return o->placement.host || o->placement.constraints || o->any_host || o->no_rules;
}

bool set_options_replicate(const struct set_options *o)
{
    return o->placement.replica || o->placement.max_loss_ns;
}

// ---- the configuration ----

// A machine from an image gets ferry-guest from its seed. Returns the seed's path, or NULL.
static const char *set_options_find_seed(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        const char *file = strrchr(config->disks[i].path, '/');
        if (config->disks[i].read_only && file && strcmp(file, "/seed.iso") == 0)
            return config->disks[i].path;
    }
    return NULL;
}

// Whether the machine has nested virtualization after the change. Choosing another CPU model only
// disables it if that model has -nested.
static bool set_options_want_nested(const struct set_options *o, const struct machine_config *old)
{
    struct cpu_model given;
    return o->options.nested || (cpu_model_is_nested(old->cpu_model) &&
                                 cpu_model_parse(o->added.cpu_model, &given, NULL) == 0 &&
                                 !cpu_feature_is_in(cpu_model_nested_feature(), &given.removed));
}

static int set_options_edit_settings(const struct set_options *o, struct machine_config *config,
                                     struct error *err)
{
    const struct host_tuning *tuning = &o->added.tuning;
    config_members members = 0;
    for (const struct set_setting *setting = settings; setting->option; setting++) {
        if (!set_options_have(o, setting->option))
            continue;
        members |= setting->member;
        memcpy((char *)config + setting->offset, (const char *)&o->added + setting->offset,
               setting->size);
    }
    config->tuning.prealloc |= tuning->hugepages;
    if (tuning->has_numa_node)
        config->tuning.numa_node = tuning->numa_node;
    if (tuning->has_io_affinity)
        config->tuning.io_affinity = tuning->io_affinity;
    // A kernel and firmware replace each other.
    if (members & CONFIG_KERNEL)
        members |= CONFIG_FIRMWARE;
    else if (members & CONFIG_FIRMWARE)
        members |= CONFIG_KERNEL | CONFIG_INITRD | CONFIG_APPEND;
    const bool is_nested = set_options_want_nested(o, config);
    int r = machine_config_take(config, &o->added, members, err);
    if (!r)
        r = machine_size_check_maximums(config, members, err);
    if (!r && is_nested)
        r = cpu_model_set_nested(&config->cpu_model, true, err);
    if (!r && set_options_have(o, "agent")) {
        new_machine_set_agent(&o->options, config);
        config->guest_program = o->options.agent != AGENT_OFF &&
                                (config->guest_program || set_options_find_seed(config));
    }
    return r;
}

// Removes a setting, or a shared folder by its tag, its path or its mount point.
static int set_options_clear(struct machine_config *config, const char *name, struct error *err)
{
    const struct set_setting *setting = set_options_find_removable(name);
    if (strcmp(name, "nested") == 0)
        return cpu_model_set_nested(&config->cpu_model, false, err);
    if (setting) {
        if (strcmp(name, "hugepages") == 0 && config->tuning.hugepages)
            config->tuning.prealloc = false; // --hugepages has implied it
        memset((char *)config + setting->offset, 0, setting->size);
        config->tuning.hugepages &= config->tuning.prealloc;
        return machine_config_reset(config, setting->member, err);
    }
    size_t length = strlen(name);
    while (length > 1 && name[length - 1] == '/') // --share drops these from a mount point, too
        length--;
    for (unsigned i = 0; i < config->share_count; i++) {
        const struct share_config *share = &config->shares[i];
        if (strcmp(share->tag, name) == 0 || inventory_is_same_file(share->path, name) ||
            (strlen(share->mount) == length && strncmp(share->mount, name, length) == 0)) {
            machine_config_remove_share(config, i);
            return 0;
        }
    }
    return machine_config_remove_device(config, name, err); // lists what the machine has
}

// A folder with the mount point or the path of another one replaces it, and keeps its tag.
static int set_options_add_share(struct machine_config *config, const struct share_config *given,
                                 struct error *err)
{
    struct share_config share = *given;
    char tag[DEVICE_ID_SIZE];
    if (strncmp(given->mount, "/mnt/", 5) == 0 && strcmp(given->mount + 5, given->tag) == 0)
        share.mount = NULL; // the default depends on the tag
    for (struct share_config *old = config->shares; old < config->shares + config->share_count;
         old++) {
        if (share.mount ? strcmp(old->mount, share.mount) != 0
                        : !inventory_is_same_file(old->path, share.path))
            continue;
        old->read_only = share.read_only;
        return machine_config_set_text(&old->path, share.path, err);
    }
    // The guest may still mount a removed folder's tag. So a tag stands for one mount point.
    const char *place = share.mount ?: share.path;
    snprintf(tag, sizeof(tag), "share-%08x", crc32c(!share.mount, place, strlen(place)));
    share.tag = tag;
    return machine_config_append_share(config, &share, err);
}

// Like device_id_find_saved(), for a change that is pointless without a next start.
static int set_options_require_saved(const struct machine_config *config,
                                     const struct machine_config *running, const char *id,
                                     char saved_id[DEVICE_ID_SIZE], struct error *err)
{
    const int r = device_id_find_saved(config, running, id, saved_id, err);
    if (r || *saved_id)
        return r;
    return error_set(err, EINVAL,
                     "this change requires a restart, which would remove %s because it isn't in "
                     "the saved configuration",
                     id);
}

// The NIC keeps its slot, and its addresses, ports, limits and rules unless the option has some.
static int set_options_edit_nic(struct machine_config *config, const struct machine_config *running,
                                const struct net_config *given, struct error *err)
{
    char id[DEVICE_ID_SIZE];
    const int r = set_options_require_saved(config, running, NET_ID(given->number), id, err);
    if (r)
        return r;
    struct net_config *nic = machine_config_find_net_id(config, id);
    if (given->kind == NET_NONE)
        return error_set(err, EINVAL, "to remove the NIC, use --remove net%u", given->number);
    struct net_config wanted = *given;
    char ports[NET_FORWARDS_SIZE];
    net_forwards_without_login(nic->forwards, ports);
    if (*ports && given->kind != NET_USER && given->kind != NET_NAMED)
        return error_set(err, EINVAL,
                         "net%u has published ports (%s), which this NIC type doesn't support. "
                         "Remove them first with --unpublish",
                         given->number, ports);
    if (*ports && !given->forwards)
        wanted.forwards = ports;
    // New ports must not let the guest reach more than before.
    if (nic->kind == NET_USER && given->kind == NET_USER && !given->allow)
        wanted.allow = nic->allow;
    if (nic->kind != NET_NAMED || given->kind != NET_NAMED)
        nic->rules = (struct nic_rules){0};
    else if (strcmp(nic->interface, given->interface) != 0)
        nic->rules.address = 0;
    nic->link_down |= given->link_down;
    nic_rules_override(&nic->rules, &given->rules);
    if (!machine_limits_are_none(&given->limits))
        nic->limits = given->limits;
    if (!bytes_are_zero(given->mac, sizeof(given->mac)))
        memcpy(nic->mac, given->mac, sizeof(nic->mac));
    return net_config_reconnect(nic, &wanted, err);
}

// A port of the host that is published already gets its new target.
static int set_options_edit_ports(const struct set_options *o, struct machine_config *config,
                                  struct error *err)
{
    const bool gets_nic = o->options.port_count && !config->net_count;
    int r = 0;
    for (unsigned i = 0; i < o->closed_count && !r; i++)
        r = machine_config_unpublish(config, o->closed_ports[i], err);
    for (unsigned i = 0; i < o->options.port_count; i++)
        machine_config_unpublish(config, o->options.ports[i], &(struct error){0});
    if (!r)
        r = new_machine_publish(&o->options, config, err);
    return r || !gets_nic ? r : machine_config_add_macs(config, err);
}

static int set_options_edit_device(const struct set_options *o, const struct device_edit *edit,
                                   const struct machine_config *running,
                                   struct machine_config *config, struct error *err)
{
    char id[DEVICE_ID_SIZE];
    if (set_options_remove(o, edit->id))
        return error_set(err, EINVAL, "%s can't be changed and removed at the same time", edit->id);
    if (edit->resize == RESIZE_REREAD && !machine_config_has_device(running, edit->id))
        return error_set(err, EINVAL,
                         "size=auto only applies to a running machine's disks. Sizes are detected "
                         "automatically at startup");
    const int r = *edit->deferred ? set_options_require_saved(config, running, edit->id, id, err)
                                  : device_id_find_saved(config, running, edit->id, id, err);
    return r || !*id ? r : device_edit_apply(edit, config, id, err);
}

int set_options_remove_device(const char *given_id, const struct machine_config *running,
                              struct machine_config *config, struct error *err)
{
    char id[DEVICE_ID_SIZE];
    const int r = device_id_find_saved(config, running, given_id, id, err);
    return r || !*id ? r : machine_config_remove_device(config, id, err);
}

// Someone who names an attached file probably wants to change that disk.
static int set_options_refuse_attached(const struct disk_config *added,
                                       const struct machine_config *running,
                                       const struct machine_config *config, struct error *err)
{
    const struct disk_config *disk = machine_config_find_path(config, added->path);
    if (!disk || (disk->read_only && added->read_only))
        return 0;
    disk = machine_config_find_path(running, added->path) ?: disk;
    return error_set(err, EEXIST,
                     "'%s' is already attached as disk%u. To change it, use its ID, for example "
                     "--disk disk%u,size=+5G",
                     added->path, disk->number, disk->number);
}

int set_options_edit(const struct set_options *o, const struct machine_config *running,
                     struct machine_config *config, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < o->edit_count && !r; i++)
        r = set_options_edit_device(o, &o->edits[i], running, config, err);
    for (unsigned i = 0; i < o->removal_count && !r; i++)
        r = set_options_remove_device(o->removals[i], running, config, err);
    for (unsigned i = 0; i < o->cleared_count && !r; i++)
        r = set_options_clear(config, o->cleared[i], err);
    if (!r)
        r = set_options_edit_settings(o, config, err);
    for (unsigned i = 0; i < o->added.boot_count && !r; i++) {
        const struct disk_config *disk = machine_config_find_disk(running, config->boot[i]);
        disk = disk ? machine_config_match_disk(config, disk) : NULL;
        if (disk)
            config->boot[i] = disk->number;
    }
    for (unsigned i = 0; i < o->added.share_count && !r; i++)
        r = set_options_add_share(config, &o->added.shares[i], err);
    for (unsigned i = 0; i < o->nics.net_count && !r; i++)
        r = set_options_edit_nic(config, running, &o->nics.nets[i], err);
    for (unsigned i = 0; i < o->added.disk_count && !r; i++)
        r = set_options_refuse_attached(&o->added.disks[i], running, config, err);
    if (!r)
        r = machine_options_add_devices(config, &o->added, err);
    return r ? r : set_options_edit_ports(o, config, err);
}

// ---- reports ----

static void set_options_report_setting(const struct set_options *o, json_t *report,
                                       const struct set_setting *setting)
{
    if (setting->member == CONFIG_CPU_MODEL)
        set_report_add(report, SET_AT_NEXT_START, NULL, "CPU model");
    else if (setting->member == CONFIG_SCREEN)
        set_report_add(report, SET_AT_NEXT_START, NULL,
                       o->added.screen ? "screen on" : "screen off");
    else if (!(setting->member & (CONFIG_CPUS | CONFIG_MEMORY))) // see set_size.h
        set_report_add(report, SET_AT_NEXT_START, NULL, "%s", setting->option);
}

void set_options_report_deferred(const struct set_options *o, json_t *report)
{
    const enum set_effect later = SET_AT_NEXT_START;
    for (const struct set_setting *setting = settings; setting->option; setting++)
        if (set_options_have(o, setting->option))
            set_options_report_setting(o, report, setting);
    if (set_options_have(o, "agent"))
        set_report_add(report, later, NULL, "agent %s", new_machine_agent_names[o->options.agent]);
    for (unsigned i = 0; i < o->cleared_count; i++)
        set_report_add(report, later, NULL, "%s removed", o->cleared[i]);
    for (unsigned i = 0; i < o->added.share_count; i++)
        set_report_add(report, later, NULL, "%s shared", o->added.shares[i].path);
    for (unsigned i = 0; i < o->edit_count; i++)
        if (*o->edits[i].deferred)
            set_report_add(report, later, o->edits[i].id, "%s", o->edits[i].deferred);
    for (unsigned i = 0; i < o->nics.net_count; i++)
        set_report_add(report, later, NET_ID(o->nics.nets[i].number), "changed");
    for (unsigned i = 0; i < o->closed_count; i++)
        set_report_add(report, later, NULL, "port %s unpublished", o->closed_ports[i]);
    for (unsigned i = 0; i < o->options.port_count; i++)
        set_report_add(report, later, NULL, "port %s published", o->options.ports[i]);
}

void set_options_note_nics(const struct set_options *o, const struct machine_config *config)
{
    if (machine_config_nic_count(&o->added) && set_options_find_seed(config))
        fprintf(stderr, "note: cloud-init only configures NICs on first boot, so you may need to "
                        "set up the new NIC in the guest\n");
}

void set_options_warn_of_shares(const struct machine_config *before,
                                const struct machine_config *config)
{
    const char *seed = set_options_find_seed(config);
    for (unsigned i = 0; i < config->share_count && seed; i++) {
        const struct share_config *share = &config->shares[i];
        bool is_new = true;
        for (unsigned k = 0; k < before->share_count; k++)
            is_new = is_new && strcmp(before->shares[k].tag, share->tag) != 0;
        if (!is_new || !seed_has_fixed_shares(seed))
            continue;
        fprintf(stderr,
                "warning: '%s' was created by ferry 0.4.0, so its guest won't mount %s at boot\n",
                config->name, share->mount);
        if (config->guest_program) {
            fprintf(stderr, "note: to mount it, run `ferry wait --ready %s` after each boot\n",
                    config->name);
            continue;
        }
        fprintf(stderr,
                "note: after each boot, run this as root in the guest: "
                "mount -t virtiofs -o X-mount.mkdir %s ",
                share->tag);
        shell_print_quoted(stderr, share->mount);
        fputc('\n', stderr);
    }
}

void set_options_warn_of_removals(const struct set_options *o, const struct machine_config *config)
{
    for (unsigned i = 0; i < o->removal_count; i++) {
        const char *id = o->removals[i];
        const struct net_config *net = machine_config_find_net_id(config, id);
        if (!net)
            continue;
        char text[1024];
        json_auto_t *ports = json_array();
        port_list_add(ports, net->forwards);
        if (*port_list_format(ports, false, text, sizeof(text)))
            fprintf(stderr, "warning: removing %s also unpublishes its ports: %s\n", id, text);
        if (login_find_port(config) ? port_forwards_find_ssh(net->forwards)
                                    : net == config->nets && set_options_find_seed(config))
            fprintf(stderr, "warning: `ferry ssh` connects through %s, so it will stop working\n",
                    id);
    }
}
