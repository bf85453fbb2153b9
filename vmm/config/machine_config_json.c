// Reads and writes the machine's configuration as JSON, with one table of fields for both.
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/json_file.h"
#include "base/files/named_file.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "devices/virtio/virtio_vsock.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/path_rules.h"

const char *const machine_on_reboot_names[] = {
    [ON_REBOOT_RESTART] = "restart", [ON_REBOOT_EXIT] = "exit", NULL};
const char *const machine_restart_names[] = {
    [RESTART_NO] = "no",           [RESTART_ON_FAILURE] = "on-failure",
    [RESTART_ALWAYS] = "always",   [RESTART_UNLESS_STOPPED] = "unless-stopped",
    [RESTART_ON_BOOT] = "on-boot", NULL,
};
const char *const machine_on_triple_fault_names[] = {
    [ON_TRIPLE_FAULT_CRASH] = "crash", [ON_TRIPLE_FAULT_RESET] = "reset", NULL};
const char *const machine_on_panic_names[] = {[ON_PANIC_CRASH] = "crash",
                                              [ON_PANIC_RESET] = "reset",
                                              [ON_PANIC_PAUSE] = "pause",
                                              [ON_PANIC_IGNORE] = "ignore",
                                              NULL};

// ---- JSON ----

// How a field is stored. FIELD_OWN has its own functions. The other kinds are read and written at
// their offset.
enum field_kind { FIELD_TEXT, FIELD_TEXT_OR_NULL, FIELD_BOOL, FIELD_CHOICE, FIELD_OWN };

struct config_field {
    const char *key;
    config_members member;
    size_t offset, size; // of all the struct's members that belong to the key
    enum field_kind kind;
    const char *const *choices; // FIELD_CHOICE: names by value; the member has the size of an enum
    // FIELD_OWN. `write` returns NULL for a default value that is left out, so that versions that
    // do not know the key accept the configuration.
    int (*read)(struct machine_config *config, const json_t *value, struct error *err);
    json_t *(*write)(const struct machine_config *config);
    // A value of null, or false, is left out, so that versions that do not know the key accept the
    // configuration.
    bool newer;
};

int config_wrong_type(struct error *err, const char *wanted)
{
    return error_set(err, EINVAL, "must be %s", wanted);
}

int config_read_text(char **member, bool nullable, const json_t *value, struct error *err)
{
    if (nullable && json_is_null(value)) {
        free(*member);
        *member = NULL;
        return 0;
    }
    if (!json_is_string(value))
        return config_wrong_type(err, nullable ? "a string or null" : "a string");
    char *copy = strdup(json_string_value(value));
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    path_rules_respell(copy);
    free(*member);
    *member = copy;
    return 0;
}

static int read_choice(int *member, const char *const *choices, const json_t *value,
                       struct error *err)
{
    const char *text = json_string_value(value);
    int found = text ? config_find_name(choices, text, strlen(text)) : -1;
    if (found >= 0) {
        *member = found;
        return 0;
    }
    char list[128];
    size_t used = 0;
    for (int i = 0; choices[i] && used < sizeof(list); i++)
        used += (size_t)snprintf(list + used, sizeof(list) - used, "%s\"%s\"",
                                 i == 0           ? ""
                                 : choices[i + 1] ? ", "
                                                  : " or ",
                                 choices[i]);
    return error_set(err, EINVAL, "must be %s", list);
}

static int read_name(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    if (!text)
        return config_wrong_type(err, "a string");
    if (!name_is_valid(text))
        return error_set(err, EINVAL, "invalid machine name '%s': expected " NAME_RULE, text);
    snprintf(config->name, sizeof(config->name), "%s", text);
    return 0;
}

static json_t *write_name(const struct machine_config *config)
{
    return json_string(config->name);
}

static int read_uuid(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    if (!text || uuid_parse(text, &config->uuid) != 0)
        return config_wrong_type(err, "a UUID (8-4-4-4-12 hexadecimal digits)");
    return 0;
}

static json_t *write_uuid(const struct machine_config *config)
{
    char text[UUID_TEXT_SIZE];
    return json_string(uuid_format(&config->uuid, text));
}

static int read_lineage(struct machine_config *config, const json_t *value, struct error *err)
{
    return machine_lineage_from_json(&config->lineage, value, err);
}

static json_t *write_lineage(const struct machine_config *config)
{
    return machine_lineage_to_json(&config->lineage);
}

static int config_read_cpu_count(unsigned *count, const json_t *value, struct error *err)
{
    json_int_t n = json_integer_value(value);
    if (!json_is_integer(value) || n < 1 || n > MACHINE_CPUS_LIMIT)
        return error_set(err, EINVAL, "must be a number from 1 to %d", MACHINE_CPUS_LIMIT);
    *count = (unsigned)n;
    return 0;
}

static int read_cpus(struct machine_config *config, const json_t *value, struct error *err)
{
    return config_read_cpu_count(&config->cpus, value, err);
}

static json_t *write_cpus(const struct machine_config *config)
{
    return json_integer(config->cpus);
}

int config_read_size(uint64_t *size, const json_t *value, struct error *err)
{
    if (json_is_string(value)) {
        if (units_parse_size(json_string_value(value), size) == 0)
            return 0;
    } else if (json_is_integer(value) && json_integer_value(value) > 0) {
        *size = (uint64_t)json_integer_value(value);
        return 0;
    }
    return config_wrong_type(err, "a size (bytes, or a string such as \"512M\")");
}

static int config_json_read_memory(struct machine_config *config, const json_t *value,
                                   struct error *err)
{
    return config_read_size(&config->memory, value, err);
}

static json_t *config_json_write_memory(const struct machine_config *config)
{
    return json_integer((json_int_t)config->memory);
}

static int read_max_cpus(struct machine_config *config, const json_t *value, struct error *err)
{
    config->max_cpus = 0;
    return json_is_null(value) ? 0 : config_read_cpu_count(&config->max_cpus, value, err);
}

static json_t *write_max_cpus(const struct machine_config *config)
{
    return config->max_cpus ? json_integer(config->max_cpus) : json_null();
}

static int read_max_memory(struct machine_config *config, const json_t *value, struct error *err)
{
    config->max_memory = 0;
    return json_is_null(value) ? 0 : config_read_size(&config->max_memory, value, err);
}

static json_t *write_max_memory(const struct machine_config *config)
{
    return config->max_memory ? json_integer((json_int_t)config->max_memory) : json_null();
}

static int read_boot_size(struct machine_config *config, const json_t *value, struct error *err)
{
    struct boot_size size = {0};
    if (!json_is_null(value) &&
        (config_read_cpu_count(&size.cpus, json_object_get(value, "cpus"), err) ||
         config_read_cpu_count(&size.max_cpus, json_object_get(value, "max_cpus"), err) ||
         config_read_size(&size.memory, json_object_get(value, "memory"), err) ||
         config_read_size(&size.max_memory, json_object_get(value, "max_memory"), err)))
        return config_wrong_type(err, "an object with valid cpus, max_cpus, memory and max_memory");
    config->boot_size = size;
    return 0;
}

static json_t *write_boot_size(const struct machine_config *config)
{
    const struct boot_size *size = &config->boot_size;
    if (!size->cpus)
        return json_null();
    return json_pack("{s:i, s:i, s:I, s:I}", "cpus", size->cpus, "max_cpus", size->max_cpus,
                     "memory", (json_int_t)size->memory, "max_memory",
                     (json_int_t)size->max_memory);
}

int config_unknown_key(struct error *err, const char *key)
{
    return error_set(err, EINVAL, "unknown key '%s'", key);
}

json_t *config_whole_or_null(json_t *value, int failures)
{
    if (!failures)
        return value;
    json_decref(value);
    return NULL;
}

static int read_boot(struct machine_config *config, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value) || json_array_size(value) > MACHINE_DISKS_LIMIT)
        return config_wrong_type(err, "an array of disks");
    config->boot_count = 0;
    json_array_foreach (value, i, element) {
        const char *text = json_string_value(element);
        int number = text ? config_parse_id("disk", text) : -1;
        if (number < 0)
            return config_wrong_type(err, "a list of \"disk0\", \"disk1\", ...");
        config->boot[config->boot_count++] = (unsigned)number;
    }
    return 0;
}

static json_t *write_boot(const struct machine_config *config)
{
    if (!config->boot_count)
        return json_null();
    json_t *array = json_array();
    for (unsigned i = 0; i < config->boot_count; i++)
        json_array_append_new(array, json_sprintf("disk%u", config->boot[i]));
    return array;
}

static int read_oem_strings(struct machine_config *config, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value))
        return config_wrong_type(err, "an array of strings");
    machine_config_clear_oem_strings(config);
    json_array_foreach (value, i, element) {
        if (!json_is_string(element))
            return config_wrong_type(err, "an array of strings");
        int r = machine_config_add_oem_string(config, json_string_value(element), err);
        if (r)
            return r;
    }
    return 0;
}

static json_t *write_oem_strings(const struct machine_config *config)
{
    if (!config->oem_string_count)
        return json_null();
    json_t *array = json_array();
    int r = 0;
    for (unsigned i = 0; i < config->oem_string_count; i++)
        r |= json_array_append_new(array, json_string(config->oem_strings[i]));
    return config_whole_or_null(array, r);
}

static int read_firmware(struct machine_config *config, const json_t *value, struct error *err)
{
    return read_choice((int *)&config->firmware, firmware_names, value, err);
}

static json_t *write_firmware(const struct machine_config *config)
{
    return config->firmware ? json_string(firmware_names[config->firmware]) : json_null();
}

static int read_vsock(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *key, *path = NULL;
    json_int_t cid = 0;
    json_t *member;
    if (json_is_null(value)) {
        free(config->vsock.socket);
        config->vsock = (struct vsock_config){0};
        return 0;
    }
    if (!json_is_object(value))
        return config_wrong_type(err, "an object or null");
    json_object_foreach ((json_t *)value, key, member) {
        if (strcmp(key, "cid") == 0)
            cid = json_integer_value(member);
        else if (strcmp(key, "socket") == 0)
            path = json_string_value(member);
        else
            return config_unknown_key(err, key);
    }
    if (cid < VIRTIO_VSOCK_GUEST_CID_MIN || cid >= UINT32_MAX || !path || !*path)
        return error_set(err, EINVAL,
                         "must contain \"cid\" (%d to 4294967294) and \"socket\" (a path)",
                         VIRTIO_VSOCK_GUEST_CID_MIN);
    char *copy = strdup(path);
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    free(config->vsock.socket);
    config->vsock = (struct vsock_config){(uint32_t)cid, copy};
    return 0;
}

static json_t *write_vsock(const struct machine_config *config)
{
    if (!config->vsock.socket)
        return json_null();
    return json_pack("{s:I, s:s}", "cid", (json_int_t)config->vsock.cid, "socket",
                     config->vsock.socket);
}

static int read_cpu_time(struct machine_config *config, const json_t *value, struct error *err)
{
    config->cpu_time = (struct cpu_settings){0};
    return cpu_settings_from_json(&config->cpu_time, value, err);
}

static json_t *write_cpu_time(const struct machine_config *config)
{
    if (cpu_settings_are_default(&config->cpu_time))
        return json_null();
    return cpu_settings_to_json(&config->cpu_time);
}

static int read_restart(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    return text ? machine_config_parse_restart(text, &config->restart, &config->restart_limit, err)
                : config_wrong_type(err, "a string");
}

static json_t *write_restart(const struct machine_config *config)
{
    const char *name = machine_restart_names[config->restart];
    if (config->restart == RESTART_NO)
        return json_null();
    return config->restart_limit ? json_sprintf("%s:%u", name, config->restart_limit)
                                 : json_string(name);
}

#define AT(m)   offsetof(struct machine_config, m)
#define SIZE(m) sizeof(((struct machine_config *)0)->m)
#define ONE(m)  AT(m), SIZE(m)
// `first` and `last` are neighbors in the struct.
#define TWO(first, last)    AT(first), AT(last) + SIZE(last) - AT(first)
#define OWN(reader, writer) .kind = FIELD_OWN, .read = (reader), .write = (writer)
#define BUILTIN_FIELD(name, position, id, create, key, is_on, when)                                \
    {#key, CONFIG_##name, ONE(key), FIELD_BOOL, .newer = (when) == BUILTIN_KEY_IF_ON},

static const struct config_field config_fields[] = {
    {"name", CONFIG_NAME, ONE(name), OWN(read_name, write_name)},
    {"uuid", CONFIG_UUID, ONE(uuid), OWN(read_uuid, write_uuid)},
    {"lineage", CONFIG_LINEAGE, ONE(lineage), OWN(read_lineage, write_lineage), .newer = true},
    {"kernel", CONFIG_KERNEL, ONE(kernel), .kind = FIELD_TEXT_OR_NULL},
    {"initrd", CONFIG_INITRD, ONE(initrd), .kind = FIELD_TEXT_OR_NULL},
    {"append", CONFIG_APPEND, ONE(append), .kind = FIELD_TEXT},
    {"firmware", CONFIG_FIRMWARE, ONE(firmware), OWN(read_firmware, write_firmware), .newer = true},
    {"firmware_vars", CONFIG_FIRMWARE_VARS, ONE(firmware_vars), FIELD_TEXT_OR_NULL, .newer = true},
    {"boot", CONFIG_BOOT, TWO(boot, boot_count), OWN(read_boot, write_boot), .newer = true},
    {"oem_strings", CONFIG_OEM_STRINGS, TWO(oem_strings, oem_string_count),
     OWN(read_oem_strings, write_oem_strings), .newer = true},
    {"cpus", CONFIG_CPUS, ONE(cpus), OWN(read_cpus, write_cpus)},
    {"memory", CONFIG_MEMORY, ONE(memory), OWN(config_json_read_memory, config_json_write_memory)},
    {"resizable", CONFIG_RESIZABLE, ONE(resizable), FIELD_BOOL, .newer = true},
    {"max_cpus", CONFIG_MAX_CPUS, ONE(max_cpus), OWN(read_max_cpus, write_max_cpus), .newer = true},
    {"max_memory", CONFIG_MAX_MEMORY, ONE(max_memory), OWN(read_max_memory, write_max_memory),
     .newer = true},
    {"boot_size", CONFIG_BOOT_SIZE, ONE(boot_size), OWN(read_boot_size, write_boot_size),
     .newer = true},
    {"cpu", CONFIG_CPU_MODEL, ONE(cpu_model), .kind = FIELD_TEXT},
    {"cpu_time", CONFIG_CPU_TIME, ONE(cpu_time), OWN(read_cpu_time, write_cpu_time), .newer = true},
    {"tuning", CONFIG_TUNING, ONE(tuning), OWN(host_tuning_read, host_tuning_write), .newer = true},
    {"disks", CONFIG_DISKS, TWO(disks, disk_count), OWN(config_read_disks, config_write_disks)},
    {"nets", CONFIG_NETS, TWO(nets, net_count), OWN(config_read_nets, config_write_nets)},
    BUILTIN_DEVICE_TABLE(BUILTIN_FIELD, BUILTIN_SKIP) // such as "balloon"
    {"vsock", CONFIG_VSOCK, ONE(vsock), OWN(read_vsock, write_vsock)},
    {"shares", CONFIG_SHARES, TWO(shares, share_count),
     OWN(config_read_shares, config_write_shares), .newer = true},
    {"slots", CONFIG_SLOTS, ONE(builtin_slots),
     OWN(config_read_builtin_slots, config_write_builtin_slots), .newer = true},
    {"on_reboot", CONFIG_ON_REBOOT, ONE(on_reboot), FIELD_CHOICE,
     .choices = machine_on_reboot_names},
    {"on_triple_fault", CONFIG_ON_TRIPLE_FAULT, ONE(on_triple_fault), FIELD_CHOICE,
     .choices = machine_on_triple_fault_names},
    {"on_panic", CONFIG_ON_PANIC, ONE(on_panic), FIELD_CHOICE, .choices = machine_on_panic_names},
    {"restart", CONFIG_RESTART, TWO(restart, restart_limit), OWN(read_restart, write_restart),
     .newer = true},
    {"temporary", CONFIG_TEMPORARY, ONE(temporary), FIELD_BOOL, .newer = true},
    {"debug_exit", CONFIG_DEBUG_EXIT, ONE(debug_exit), .kind = FIELD_BOOL},
    {"force", CONFIG_FORCE, ONE(force), .kind = FIELD_BOOL},
};
#define CONFIG_FIELDS_END (config_fields + sizeof(config_fields) / sizeof(config_fields[0]))

// All enums of FIELD_CHOICE must have the size of an int.
_Static_assert(sizeof(enum on_reboot) == sizeof(int) &&
                   sizeof(enum on_triple_fault) == sizeof(int) &&
                   sizeof(enum on_panic) == sizeof(int),
               "choices are stored as int");

static json_t *field_to_json(const struct machine_config *config, const struct config_field *field)
{
    const void *member = (const char *)config + field->offset;
    const char *text;
    switch (field->kind) {
    case FIELD_TEXT:
    case FIELD_TEXT_OR_NULL:
        text = *(char *const *)member;
        return text ? json_string(text) : json_null();
    case FIELD_BOOL:
        return field->newer && !*(const bool *)member ? json_null()
                                                      : json_boolean(*(const bool *)member);
    case FIELD_CHOICE:
        return field->newer && !*(const int *)member
                   ? json_null()
                   : json_string(field->choices[*(const int *)member]);
    case FIELD_OWN:
        break;
    }
    return field->write(config);
}

json_t *config_write_members(const struct machine_config *config, config_members members,
                             bool with_nulls)
{
    json_auto_t *object = json_object();
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++) {
        if (!(members & field->member))
            continue;
        json_auto_t *value = field_to_json(config, field);
        const bool is_left_out = field->newer && json_is_null(value) && !with_nulls;
        if (!is_left_out && json_object_set(object, field->key, value) != 0)
            return NULL;
    }
    return json_incref(object);
}

json_t *machine_config_part_to_json(const struct machine_config *config, config_members members)
{
    return config_write_members(config, members, false);
}

json_t *machine_config_choices_to_json(const struct machine_config *config, config_members members)
{
    json_t *object = machine_config_part_to_json(config, members);
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++)
        if (members & field->member && field->kind == FIELD_BOOL &&
            !json_object_get(object, field->key))
            json_object_set_new(object, field->key, json_false());
    return object;
}

json_t *machine_config_to_json(const struct machine_config *config)
{
    return machine_config_part_to_json(config, CONFIG_ALL);
}

// JSON strings must be UTF-8. `text` may be NULL.
static void config_check_text(const char *text, struct error *err)
{
    json_auto_t *value = json_string(text ? text : "");
    if (!value && !err->code)
        error_set(err, EINVAL, "'%s' isn't valid UTF-8", text ? text : "");
}

static void config_check_texts(const struct machine_config *config, struct error *err)
{
    const char *const texts[] = {config->kernel, config->initrd, config->append,
                                 config->firmware_vars, config->vsock.socket};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++)
        config_check_text(texts[i], err);
    for (unsigned i = 0; i < config->disk_count; i++) {
        config_check_text(config->disks[i].path, err);
        config_check_text(config->disks[i].base, err);
        for (unsigned k = 0; k < DISK_BACKING_LIMIT; k++)
            config_check_text(config->disks[i].backing[k], err);
    }
    for (unsigned i = 0; i < config->net_count; i++)
        config_check_text(config->nets[i].interface, err);
    for (unsigned i = 0; i < config->share_count; i++) {
        config_check_text(config->shares[i].path, err);
        config_check_text(config->shares[i].mount, err);
    }
    for (unsigned i = 0; i < config->oem_string_count; i++)
        config_check_text(config->oem_strings[i], err);
}

int machine_config_check_texts(const struct machine_config *config, struct error *err)
{
    struct error why = {0};
    config_check_texts(config, &why);
    return why.code ? error_set(err, why.code, "%s", why.message) : 0;
}

json_t *machine_config_to_request(const struct machine_config *config, struct error *err)
{
    struct error why = {0};
    config_check_texts(config, &why);
    json_auto_t *object =
        machine_config_part_to_json(config, *config->name ? CONFIG_ALL : CONFIG_ALL & ~CONFIG_NAME);
    bool is_whole = object != NULL;
    for (unsigned i = 0; i < config->disk_count && is_whole; i++)
        if (config->disks[i].is_local)
            is_whole = json_object_set_new(json_array_get(json_object_get(object, "disks"), i),
                                           "local", json_true()) == 0;
    if (is_whole && config->path_rules)
        is_whole = json_object_set(object, PATH_RULES_KEY, config->path_rules) == 0;
    if (is_whole && !why.code)
        return json_incref(object);
    error_set(err, why.code ? why.code : ENOMEM, "%s", why.code ? why.message : "out of memory");
    return NULL;
}

static int field_from_json(struct machine_config *config, const struct config_field *field,
                           const json_t *value, struct error *err)
{
    void *member = (char *)config + field->offset;
    switch (field->kind) {
    case FIELD_TEXT:
    case FIELD_TEXT_OR_NULL:
        return config_read_text(member, field->kind == FIELD_TEXT_OR_NULL, value, err);
    case FIELD_BOOL:
        if (!json_is_boolean(value))
            return config_wrong_type(err, "true or false");
        *(bool *)member = json_is_true(value);
        return 0;
    case FIELD_CHOICE:
        return read_choice(member, field->choices, value, err);
    case FIELD_OWN:
        break;
    }
    return field->read(config, value, err);
}

static const struct config_field *config_find_field(const char *key)
{
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++)
        if (strcmp(field->key, key) == 0)
            return field;
    return NULL;
}

config_members config_member_of(const char *key)
{
    const struct config_field *field = config_find_field(key);
    return field ? field->member : 0;
}

int config_read_member(struct machine_config *config, const char *key, const json_t *value,
                       struct error *err)
{
    const struct config_field *field = config_find_field(key);
    if (!field)
        return config_unknown_key(err, key);
    return field_from_json(config, field, value, err) ? error_prefix(err, "%s", key) : 0;
}

int config_read_members(struct machine_config *config, const json_t *object, struct error *err)
{
    if (!json_is_object(object))
        return error_set(err, EINVAL, "the machine configuration must be an object");
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)object, key, value) {
        int r = config_read_member(config, key, value, err);
        if (r)
            return r;
    }
    return 0;
}

const char *config_origin_name(enum config_origin origin)
{
    static const char *const names[ORIGIN_END] = {
        [ORIGIN_HOST] = "this host",   [ORIGIN_USER] = "a user",
        [ORIGIN_SSH] = "an SSH login", [ORIGIN_CLUSTER] = "the cluster",
        [ORIGIN_TENANT] = "a tenant",  [ORIGIN_PROCESS] = "a machine process",
        [ORIGIN_STREAM] = "a stream",  [ORIGIN_ARCHIVE] = "an archive",
        [ORIGIN_BACKUP] = "a backup",  [ORIGIN_PEER] = "another host"};
    return origin < ORIGIN_END && names[origin] ? names[origin] : "an unknown origin";
}

int config_origin_refuse(enum config_origin origin, const char *key, struct error *err)
{
    return error_set(err, EPERM, "%s can't set the host-level option \"%.60s\"%s",
                     config_origin_name(origin), key,
                     origin == ORIGIN_TENANT ? ". Contact a cluster operator" : "");
}

int config_origin_check(enum config_origin origin, const json_t *object, struct error *err)
{
    const bool is_tenant = origin == ORIGIN_TENANT;
    const config_members allowed = is_tenant ? CONFIG_TENANT_SETTINGS : CONFIG_GUEST_SETTINGS;
    const char *key;
    json_t *value;
    if (config_origin_is_trusted(origin))
        return 0;
    json_object_foreach ((json_t *)object, key, value) {
        const config_members member = config_member_of(key);
        const bool is_plain = is_tenant && member == CONFIG_NETS && config_nets_are_plain(value);
        if (!(member & allowed) && !is_plain)
            return config_origin_refuse(origin, key, err);
    }
    return 0;
}

int machine_config_from_json(struct machine_config *config, const json_t *object,
                             enum config_origin origin, struct error *err)
{
    json_t *rules = origin == ORIGIN_HOST ? json_object_get(object, PATH_RULES_KEY) : NULL;
    json_auto_t *others = rules ? json_copy((json_t *)object) : NULL;
    json_object_del(others, PATH_RULES_KEY);
    int r = config_origin_check(origin, object, err);
    if (!r)
        r = config_read_members(config, rules ? others : object, err);
    // The rules take effect here, so that no reader of a request can forget them.
    if (!r && rules) {
        json_decref(config->path_rules);
        config->path_rules = json_incref(rules);
        r = path_rules_apply(rules, err);
    }
    // Only this host knows which storage is its own.
    const bool has_foreign_disks = origin != ORIGIN_HOST && json_object_get(object, "disks");
    for (unsigned i = 0; has_foreign_disks && i < config->disk_count; i++)
        config->disks[i].is_local = false;
    return r;
}

int machine_config_read(struct machine_config *config, const json_t *object,
                        enum config_origin origin, struct error *err)
{
    machine_config_free(config);
    if (machine_config_init(config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    return machine_config_from_json(config, object, origin, err);
}

int machine_config_read_part(struct machine_config *config, const json_t *object,
                             config_members members, enum config_origin origin, struct error *err)
{
    json_auto_t *part = json_is_object(object) ? config_members_pick(object, members) : NULL;
    return machine_config_read(config, part, origin, err);
}

int machine_config_from_file(struct machine_config *config, const char *path,
                             enum config_origin origin, struct error *err)
{
    json_error_t why;
    auto_close int fd = named_file_open(path, err);
    if (fd < 0)
        return fd;
    json_auto_t *object = json_file_read(fd, JSON_REJECT_DUPLICATES, &why);
    if (!object && why.line < 1)
        return error_set(err, EINVAL, "%s", why.text);
    if (!object)
        return error_set(err, EINVAL, "invalid JSON in %s, line %d: %s", path, why.line, why.text);
    json_object_del(object, MACHINE_CONFIG_SAVED_IN);
    return machine_config_from_json(config, object, origin, err) ? error_prefix(err, "%s", path)
                                                                 : 0;
}

// ---- sets of members ----

config_members config_members_in(const json_t *object)
{
    config_members members = 0;
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++)
        if (json_object_get(object, field->key))
            members |= field->member;
    return members;
}

json_t *config_members_pick(const json_t *object, config_members members)
{
    json_auto_t *picked = json_object();
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++) {
        json_t *value = members & field->member ? json_object_get(object, field->key) : NULL;
        if (value && json_object_set(picked, field->key, value) != 0)
            return NULL;
    }
    return json_incref(picked);
}

json_t *config_pick_keys(const json_t *object, const char *const *keys)
{
    json_auto_t *picked = json_object();
    for (; *keys; keys++) {
        json_t *value = json_object_get(object, *keys);
        if (value && json_object_set(picked, *keys, value) != 0)
            return NULL;
    }
    return json_incref(picked);
}

const char *config_members_format(config_members members, char *out, size_t size)
{
    *out = 0;
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++)
        if (members & field->member & ~CONFIG_SLOTS) // which only change with their devices
            text_list_add(out, size, ", ", "%s", field->key);
    return out;
}

config_members machine_config_differences(const struct machine_config *a,
                                          const struct machine_config *b)
{
    config_members members = 0;
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++) {
        json_auto_t *first = field_to_json(a, field), *second = field_to_json(b, field);
        if (!json_equal(first, second))
            members |= field->member;
    }
    return members;
}

static void config_swap_members(struct machine_config *a, struct machine_config *b,
                                config_members members)
{
    for (const struct config_field *field = config_fields; field < CONFIG_FIELDS_END; field++) {
        char *first = (char *)a + field->offset, *second = (char *)b + field->offset;
        for (size_t i = 0; members & field->member && i < field->size; i++) {
            const char kept = first[i];
            first[i] = second[i];
            second[i] = kept;
        }
    }
}

int machine_config_take(struct machine_config *to, const struct machine_config *from,
                        config_members members, struct error *err)
{
    auto_config struct machine_config copy = {0};
    int r = machine_config_copy(&copy, from, err);
    if (!r)
        config_swap_members(to, &copy, members);
    return r;
}

int machine_config_reset(struct machine_config *config, config_members members, struct error *err)
{
    auto_config struct machine_config defaults;
    if (machine_config_init(&defaults) != 0)
        return error_set(err, ENOMEM, "out of memory");
    config_swap_members(config, &defaults, members);
    return 0;
}
