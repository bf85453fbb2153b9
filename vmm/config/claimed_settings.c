#include "vmm/config/claimed_settings.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/net/net_reach.h"
#include "base/text/shell.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/nic_changes.h"
#include "vmm/cpu/cpu_model.h"

enum { ALLOW_SIZE = 4096, NIC_TEXT_SIZE = 4 * NET_FORWARDS_SIZE, CPU_LIST_SIZE = 4096 };

int claimed_settings_read(struct claimed_settings *claims, const json_t *config_json,
                          struct error *err)
{
    json_auto_t *members =
        config_members_pick(config_json, CLAIMS_ON_HOST | CONFIG_DISKS | CONFIG_LINEAGE);
    const char *key;
    json_t *value;
    *claims = (struct claimed_settings){0};
    if (machine_config_init(&claims->unchecked) != 0 || !members)
        return error_set(err, ENOMEM, "out of memory");
    json_object_foreach (members, key, value) {
        if (config_read_member(&claims->unchecked, key, value, &(struct error){0}) != 0)
            claims->faulty |= config_member_of(key);
    }
    return machine_config_reset(&claims->unchecked, claims->faulty, err);
}

void claimed_settings_free(struct claimed_settings *claims)
{
    machine_config_free(&claims->unchecked);
}

struct machine_lineage claimed_settings_lineage(const struct claimed_settings *claims)
{
    return claims->unchecked.lineage;
}

const struct disk_identity *claimed_settings_find_disk(const struct claimed_settings *claims,
                                                       const struct disk_identity *identity)
{
    const struct disk_config *disk = machine_config_find_identity(&claims->unchecked, identity);
    return disk ? &disk->identity : NULL;
}

const char *claimed_settings_network(const struct claimed_settings *claims, unsigned number)
{
    const struct net_config *nic = machine_config_find_net(&claims->unchecked, number);
    return nic && nic->kind == NET_NAMED ? nic->interface : NULL;
}

void claimed_settings_apply_disk(const struct claimed_settings *claims, struct disk_config *disk)
{
    const struct disk_config *claimed = machine_config_find_disk(&claims->unchecked, disk->number);
    if (!claimed)
        return;
    disk->limits = claimed->limits;
    disk->cache = claimed->cache;
    disk->no_backup = claimed->no_backup;
}

// ---- NICs ----

// Returns the part of a NIC's "allow" that doesn't exceed the default, which is NULL.
static char *claimed_nic_narrow_reach(const char *allow, char out[ALLOW_SIZE])
{
    auto_free char *copy = allow ? strdup(allow) : NULL;
    *out = 0;
    for (char *rest = copy, *entry; (entry = strsep(&rest, ","));)
        if (net_reach_is_usual(entry))
            text_list_add(out, ALLOW_SIZE, ",", "%s", entry);
    if (!allow)
        return NULL;
    return *out ? out : strcpy(out, "none");
}

// The user has chosen the connection. The old restrictions apply where the user has named none.
static void claimed_nic_restrict(const struct net_config *claimed, struct net_config *nic,
                                 char allow[ALLOW_SIZE])
{
    if (machine_limits_are_none(&nic->limits))
        nic->limits = claimed->limits;
    if (nic->kind == NET_USER && !nic->allow)
        nic->allow = claimed_nic_narrow_reach(claimed->allow, allow);
    if (nic->kind == NET_NAMED && !nic->rules.limits_ports)
        nic_rules_take_ports(&nic->rules, &claimed->rules);
}

int claimed_settings_add_nic(struct claimed_settings *claims, const struct guest_nic *seen,
                             const struct net_config *asked, enum nic_grant grant,
                             struct machine_config *config, struct error *err)
{
    static const struct net_config unknown = {.kind = NET_NONE};
    const struct net_config *found = machine_config_find_net(&claims->unchecked, seen->number);
    const struct net_config *claimed = found && found->kind != NET_NONE ? found : &unknown;
    char forwards[NET_FORWARDS_SIZE], allow[ALLOW_SIZE];
    struct net_config nic = *claimed; // borrows its strings
    bool is_settled = true;
    net_forwards_without_login(claimed->forwards, forwards); // each host chooses that port
    if (asked) {
        nic = *asked;
        claimed_nic_restrict(claimed, &nic, allow);
    } else if (grant == NIC_GETS_ALL && claimed != &unknown) {
        nic.forwards = *forwards ? forwards : NULL;
    } else if (grant == NIC_GETS_NETWORK && claimed->kind == NET_NAMED) {
        nic.rules.is_router = false;
        nic.forwards = NULL;
        is_settled = !claimed->rules.is_router && !*forwards;
    } else if (claimed->kind == NET_USER) {
        nic.forwards = NULL;
        nic.allow = claimed_nic_narrow_reach(claimed->allow, allow);
        is_settled = false;
    } else {
        // Nobody knows what that network has kept from the guest, so the default may be too much.
        nic = (struct net_config){
            .kind = NET_USER, .allow = strcpy(allow, "none"), .limits = claimed->limits};
        claims->closed_nics++;
        is_settled = false;
    }
    if (is_settled && claimed != &unknown)
        claims->settled_nics |= 1u << (claimed - claims->unchecked.nets);
    nic.slot = seen->slot;
    nic.link_down |= seen->link_down;
    if (!asked || bytes_are_zero(nic.mac, sizeof(nic.mac)))
        memcpy(nic.mac, seen->mac, sizeof(nic.mac));
    return machine_config_append_net(config, &nic, seen->number, err);
}

// ---- the other members ----

static struct cpu_setting claimed_cpu_restrictions(const struct cpu_setting *claimed)
{
    return (struct cpu_setting){.cap = claimed->cap,
                                .weight =
                                    claimed->weight < SCHED_WEIGHT_DEFAULT ? claimed->weight : 0};
}

int claimed_settings_apply(const struct claimed_settings *claims, config_members accepted,
                           struct machine_config *config, struct error *err)
{
    const struct cpu_settings *cpu = &claims->unchecked.cpu_time;
    config->cpu_time = (struct cpu_settings){.machine = claimed_cpu_restrictions(&cpu->machine)};
    for (unsigned i = 0; i < CPU_SETTINGS_VCPUS; i++)
        config->cpu_time.vcpu[i] = claimed_cpu_restrictions(&cpu->vcpu[i]);
    if (!(accepted & CONFIG_CPU_MODEL) && cpu_model_is_nested(config->cpu_model) &&
        cpu_model_set_nested(&config->cpu_model, false, err))
        return -err->code;
    return machine_config_take(
        config, &claims->unchecked,
        accepted & CLAIMS_ON_HOST & ~(config_members)(CONFIG_NETS | CONFIG_CPU_MODEL), err);
}

// ---- claims as options ----

void config_mask_special_characters(char *text)
{
    for (char *c = text; *c; c++)
        if (!shell_is_plain_character(*c))
            *c = '?';
}

static void claimed_print_flag(FILE *out, const char *option)
{
    fprintf(out, "%s--%s", ftell(out) > 0 ? " " : "", option);
}

__attribute__((format(printf, 3, 4))) static void claimed_print(FILE *out, const char *option,
                                                                const char *format, ...)
{
    auto_free char *value = NULL;
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&value, format, arguments) < 0)
        value = NULL;
    va_end(arguments);
    if (value)
        config_mask_special_characters(value);
    claimed_print_flag(out, option);
    fprintf(out, " %s", value ? value : "?");
}

static void claimed_print_nic(FILE *out, const struct net_config *nic)
{
    char forwards[NET_FORWARDS_SIZE], text[NIC_TEXT_SIZE];
    struct net_config shown = *nic;
    net_forwards_without_login(nic->forwards, forwards);
    shown.forwards = *forwards ? forwards : NULL;
    if (nic->kind == NET_USER && !shown.forwards && net_reach_is_usual(nic->allow))
        return;
    net_config_format(&shown, text, sizeof(text));
    if (nic->queues > 1)
        text_list_add(text, sizeof(text), ",", "queues=%u", nic->queues);
    claimed_print(out, "net", "net%u=%s", nic->number, text);
}

// `vcpu` is "" for the whole machine, or "N=".
static void claimed_print_cpu(FILE *out, const char *vcpu, const struct cpu_setting *cpu)
{
    char text[CPU_LIST_SIZE];
    if (cpu->weight >= SCHED_WEIGHT_DEFAULT)
        claimed_print(out, "cpu-weight", "%s%u", vcpu, cpu->weight);
    if (cpu->slice)
        claimed_print(out, "cpu-slice", "%s%s", vcpu,
                      units_format_duration(cpu->slice, text, sizeof(text)));
    if (cpu->has_affinity)
        claimed_print(out, "cpu-affinity", "%s%s", vcpu,
                      cpu_list_format(&cpu->affinity, text, sizeof(text)));
}

static void claimed_print_cpu_time(FILE *out, const struct cpu_settings *cpu)
{
    claimed_print_cpu(out, "", &cpu->machine);
    for (unsigned i = 0; i < CPU_SETTINGS_VCPUS; i++) {
        char vcpu[16];
        snprintf(vcpu, sizeof(vcpu), "%u=", i);
        claimed_print_cpu(out, vcpu, &cpu->vcpu[i]);
    }
    if (cpu->backend != CPU_BACKEND_AUTO)
        claimed_print(out, "cpu-backend", "%s", cpu_backend_names[cpu->backend]);
    if (cpu->core_group)
        claimed_print(out, "cpu-group", "own");
}

static void claimed_print_tuning(FILE *out, const struct host_tuning *tuning)
{
    char text[CPU_LIST_SIZE];
    if (tuning->prealloc)
        claimed_print_flag(out, tuning->hugepages ? "hugepages" : "prealloc");
    if (tuning->has_numa_node)
        claimed_print(out, "numa-node", "%u", tuning->numa_node);
    if (tuning->has_io_affinity)
        claimed_print(out, "io-affinity", "%s",
                      cpu_list_format(&tuning->io_affinity, text, sizeof(text)));
}

static void claimed_print_all(FILE *out, const struct machine_config *config, uint32_t settled)
{
    for (unsigned i = 0; i < machine_config_nic_count(config); i++)
        if (!(settled >> i & 1))
            claimed_print_nic(out, &config->nets[i]);
    for (unsigned i = 0; i < config->share_count; i++)
        claimed_print(out, "share", "%s:%s%s", config->shares[i].path, config->shares[i].mount,
                      config->shares[i].read_only ? ",ro" : "");
    if (config->vsock.socket)
        claimed_print(out, "vsock", "cid=%u,socket=%s", config->vsock.cid, config->vsock.socket);
    if (config->restart_limit)
        claimed_print(out, "restart", "on-failure:%u", config->restart_limit);
    else if (config->restart != RESTART_NO)
        claimed_print(out, "restart", "%s", machine_restart_names[config->restart]);
    claimed_print_cpu_time(out, &config->cpu_time);
    claimed_print_tuning(out, &config->tuning);
    if (cpu_model_is_nested(config->cpu_model))
        claimed_print_flag(out, "nested");
    if (config->force)
        claimed_print_flag(out, "force");
}

char *claimed_settings_format(const struct claimed_settings *claims, config_members members)
{
    auto_config struct machine_config shown = {0};
    char *text = NULL;
    size_t length;
    if (machine_config_copy(&shown, &claims->unchecked, &(struct error){0}) ||
        machine_config_reset(&shown, ~members, &(struct error){0}))
        return NULL;
    FILE *out = open_memstream(&text, &length);
    if (!out)
        return NULL;
    claimed_print_all(out, &shown, claims->settled_nics);
    fclose(out);
    return text;
}
