#include "host/images/appliance.h"

#include <ctype.h>
#include <dlfcn.h>
#include <expat.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/sandbox/helper_process.h"

enum { ID_SIZE = 80, FILES_LIMIT = 16, DEPTH_LIMIT = 64 };

// Resource types of OVF (CIM_ResourceAllocationSettingData).
enum {
    OVF_PROCESSOR = 3,
    OVF_MEMORY = 4,
    OVF_IDE = 5,
    OVF_SCSI = 6,
    OVF_NET = 10,
    OVF_DISK = 17,
    OVF_STORAGE = 20,
};

// A file of an OVF description, or a disk, which refers to a file.
struct reference {
    char id[ID_SIZE], target[APPLIANCE_PATH_SIZE];
    uint64_t size; // of a disk; 0: unknown
};

struct item {
    unsigned type;
    uint64_t quantity;
    bool is_unused;   // a limit, or a part of another configuration
    bool is_specific; // of the chosen configuration: it replaces what all have
    char units[ID_SIZE], resource[ID_SIZE], name[ID_SIZE];
};

struct description {
    struct appliance *appliance;
    enum { UNKNOWN, OVF, LIBVIRT } kind;
    unsigned depth, systems;
    const char *fault;
    char text[APPLIANCE_PATH_SIZE]; // of the present element
    size_t length;
    // OVF
    struct reference files[FILES_LIMIT], disks[FILES_LIMIT];
    unsigned file_count, disk_count;
    struct item item;
    char configuration[ID_SIZE]; // the default one of several sizes, such as "small"
    // libvirt: the device that is being read, at depth 2
    bool in_devices;
    char device[ID_SIZE], unit[ID_SIZE], source[APPLIANCE_PATH_SIZE];
};

static void appliance_copy(char *out, size_t size, const char *text)
{
    size_t length = text ? strnlen(text, size - 1) : 0;
    memcpy(out, text ? text : "", length);
    out[length] = 0;
}

// Elements and attributes without the prefix of their namespace.
static const char *local_name(const char *name)
{
    const char *colon = strrchr(name, ':');
    return colon ? colon + 1 : name;
}

static const char *attribute(const char **attributes, const char *name)
{
    for (; *attributes; attributes += 2)
        if (strcmp(local_name(attributes[0]), name) == 0)
            return attributes[1];
    return NULL;
}

static void omit_device(struct appliance *a, const char *what)
{
    size_t used = strlen(a->omitted);
    if (strstr(a->omitted, what))
        return;
    snprintf(a->omitted + used, sizeof(a->omitted) - used, "%s%s", used ? ", " : "", what);
}

static void appliance_add_disk(struct description *d, const char *path, uint64_t empty_size)
{
    struct appliance *a = d->appliance;
    if (a->disk_count == APPLIANCE_DISKS_LIMIT) {
        d->fault = "it has more than 8 disks";
        return;
    }
    a->empty_sizes[a->disk_count] = empty_size;
    appliance_copy(a->disks[a->disk_count++], APPLIANCE_PATH_SIZE, path);
}

// "byte * 2^20", "MegaBytes", "KiB": the beginning of the word decides. Without a unit, OVF counts
// in MiB, and libvirt in KiB.
static uint64_t unit_bytes(const char *unit, unsigned usual_shift)
{
    const char *power = strstr(unit, "2^");
    if (power)
        return UINT64_C(1) << (strtoul(power + 2, NULL, 10) & 63);
    switch (tolower((unsigned char)*unit)) {
    case 0:
        return UINT64_C(1) << usual_shift;
    case 'k':
        return UINT64_C(1) << 10;
    case 'm':
        return UINT64_C(1) << 20;
    case 'g':
        return UINT64_C(1) << 30;
    case 't':
        return UINT64_C(1) << 40;
    default:
        return 1;
    }
}

static uint64_t appliance_memory_of(uint64_t quantity, uint64_t unit)
{
    uint64_t bytes;
    return __builtin_mul_overflow(quantity, unit, &bytes) ? 0 : bytes;
}

// ---- OVF ----

static void add_reference(struct reference *list, unsigned *count, const char *id,
                          const char *target, uint64_t size)
{
    if (*count == FILES_LIMIT || !id)
        return;
    list[*count].size = size;
    appliance_copy(list[*count].id, ID_SIZE, id);
    appliance_copy(list[(*count)++].target, APPLIANCE_PATH_SIZE, target);
}

static const struct reference *find_reference(const struct reference *list, unsigned count,
                                              const char *id)
{
    static const struct reference none;
    for (unsigned i = 0; i < count; i++)
        if (strcmp(list[i].id, id) == 0)
            return &list[i];
    return &none;
}

// The capacity may also name a property, which has no value here.
static uint64_t appliance_capacity_of(const char **attributes)
{
    const char *capacity = attribute(attributes, "capacity");
    const char *units = attribute(attributes, "capacityAllocationUnits");
    return capacity ? appliance_memory_of(strtoull(capacity, NULL, 10),
                                          unit_bytes(units ? units : "", 0))
                    : 0;
}

// "ovf:/disk/vmdisk1" names a disk, which names a file. The first disk is what the machine boots
// from, so it can't be empty.
static void add_ovf_disk(struct description *d)
{
    const char *slash = strrchr(d->item.resource, '/');
    const char *id = slash ? slash + 1 : d->item.resource;
    const struct reference *disk = find_reference(d->disks, d->disk_count, id);
    const char *file = strstr(d->item.resource, "/file/") ? id : disk->target;
    const char *path = find_reference(d->files, d->file_count, file)->target;
    if (*path)
        appliance_add_disk(d, path, 0);
    else if (!*file && disk->size && d->appliance->disk_count)
        appliance_add_disk(d, disk->target, disk->size);
    else
        omit_device(d->appliance, "an empty disk");
}

static void take_item(struct description *d)
{
    struct appliance *a = d->appliance;
    const struct item *item = &d->item;
    if (item->is_unused)
        return;
    switch (item->type) {
    case OVF_PROCESSOR:
        if (item->is_specific)
            a->cpus = 0;
        a->cpus += item->quantity < 1024 ? (unsigned)item->quantity : 0;
        break;
    case OVF_MEMORY:
        a->memory = appliance_memory_of(item->quantity, unit_bytes(item->units, 20));
        break;
    case OVF_NET:
        a->nets++;
        break;
    case OVF_DISK:
        add_ovf_disk(d);
        break;
    case OVF_IDE: // ferry's disks need no controller
    case OVF_SCSI:
    case OVF_STORAGE:
        break;
    default:
        omit_device(a, *item->name ? item->name : "an unknown device");
    }
}

// An item names the configurations that have it, with spaces between them.
static void begin_item(struct description *d, const char **attributes)
{
    const char *list = attribute(attributes, "configuration"),
               *bound = attribute(attributes, "bound");
    size_t length = strlen(d->configuration);
    d->item = (struct item){0};
    for (const char *word = list; word && *word; word += strspn(word, " ")) {
        size_t end = strcspn(word, " ");
        d->item.is_specific |= end == length && strncmp(word, d->configuration, length) == 0;
        word += end;
    }
    d->item.is_unused = (list && !d->item.is_specific) || (bound && strcmp(bound, "normal") != 0);
}

static void begin_ovf(struct description *d, const char *name, const char **attributes)
{
    const char *value = attribute(attributes, "value"), *key = attribute(attributes, "key");
    if (strcmp(name, "File") == 0) {
        add_reference(d->files, &d->file_count, attribute(attributes, "id"),
                      attribute(attributes, "href"), 0);
    } else if (strcmp(name, "Disk") == 0) {
        add_reference(d->disks, &d->disk_count, attribute(attributes, "diskId"),
                      attribute(attributes, "fileRef"), appliance_capacity_of(attributes));
    } else if (strcmp(name, "VirtualSystem") == 0) {
        appliance_copy(d->appliance->name, sizeof(d->appliance->name), attribute(attributes, "id"));
        if (d->systems++)
            d->fault = "it describes several machines: import them one by one";
    } else if (strcmp(name, "Config") == 0 && key && strcmp(key, "firmware") == 0) {
        d->appliance->uefi = value && strcmp(value, "efi") == 0;
    } else if (strcmp(name, "Item") == 0 || strcmp(name, "StorageItem") == 0 ||
               strcmp(name, "EthernetPortItem") == 0) {
        begin_item(d, attributes);
    } else if (strcmp(name, "Configuration") == 0) {
        value = attribute(attributes, "default");
        if (!*d->configuration || (value && strcmp(value, "true") == 0))
            appliance_copy(d->configuration, sizeof(d->configuration), attribute(attributes, "id"));
    } else if (strcmp(name, "Firmware") == 0) { // VirtualBox
        value = attribute(attributes, "type");
        d->appliance->uefi = value && strncmp(value, "EFI", 3) == 0;
    } else if (strcmp(name, "Property") == 0) {
        omit_device(d->appliance, "settings for the guest (OVF properties)");
    }
}

static void end_ovf(struct description *d, const char *name)
{
    if (strcmp(name, "ResourceType") == 0)
        d->item.type = (unsigned)strtoul(d->text, NULL, 10);
    else if (strcmp(name, "VirtualQuantity") == 0)
        d->item.quantity = strtoull(d->text, NULL, 10);
    else if (strcmp(name, "AllocationUnits") == 0)
        appliance_copy(d->item.units, sizeof(d->item.units), d->text);
    else if (strcmp(name, "HostResource") == 0)
        appliance_copy(d->item.resource, sizeof(d->item.resource), d->text);
    else if (strcmp(name, "ElementName") == 0 || strcmp(name, "Caption") == 0)
        appliance_copy(d->item.name, sizeof(d->item.name), d->text);
    else if (strcmp(name, "Item") == 0 || strcmp(name, "StorageItem") == 0 ||
             strcmp(name, "EthernetPortItem") == 0)
        take_item(d);
}

// ---- libvirt ----

// What each machine of ferry has, or doesn't need.
static bool is_usual_device(const char *name)
{
    static const char *const usual[] = {"emulator", "controller", "serial", "console",
                                        "channel",  "input",      "rng",    "memballoon",
                                        "panic",    "audio"};
    for (size_t i = 0; i < sizeof(usual) / sizeof(usual[0]); i++)
        if (strcmp(name, usual[i]) == 0)
            return true;
    return false;
}

// What a guest may miss, although it is no device.
static void omit_libvirt_setting(struct appliance *a, const char *name)
{
    static const char *const settings[][2] = {
        {"kernel", "a kernel outside its disks"},
        {"nvram", "its UEFI variables"},
        {"mac", "its MAC addresses"},
        {"cputune", "its CPU settings"},
        {"numa", "NUMA nodes"},
    };
    for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++)
        if (strcmp(name, settings[i][0]) == 0)
            omit_device(a, settings[i][1]);
}

static void begin_libvirt(struct description *d, const char *name, const char **attributes)
{
    const char *value;
    omit_libvirt_setting(d->appliance, name);
    if (d->depth == 1)
        d->in_devices = strcmp(name, "devices") == 0;
    if (strcmp(name, "memory") == 0)
        appliance_copy(d->unit, sizeof(d->unit), attribute(attributes, "unit"));
    if ((strcmp(name, "os") == 0 && (value = attribute(attributes, "firmware")) &&
         strcmp(value, "efi") == 0) ||
        (strcmp(name, "loader") == 0 && (value = attribute(attributes, "type")) &&
         strcmp(value, "pflash") == 0))
        d->appliance->uefi = true;
    if (!d->in_devices)
        return;
    if (d->depth == 2) {
        value = strcmp(name, "disk") == 0 ? attribute(attributes, "device") : NULL;
        appliance_copy(d->device, sizeof(d->device), value ? value : name);
        d->source[0] = 0;
    } else if (d->depth == 3 && strcmp(name, "source") == 0) {
        value = attribute(attributes, "file");
        appliance_copy(d->source, sizeof(d->source), value ? value : attribute(attributes, "dev"));
    }
}

static void end_libvirt(struct description *d, const char *name)
{
    struct appliance *a = d->appliance;
    if (d->depth == 1 && strcmp(name, "name") == 0)
        appliance_copy(a->name, sizeof(a->name), d->text);
    else if (d->depth == 1 && strcmp(name, "vcpu") == 0)
        a->cpus = (unsigned)strtoul(d->text, NULL, 10);
    else if (d->depth == 1 && strcmp(name, "memory") == 0)
        a->memory = appliance_memory_of(strtoull(d->text, NULL, 10), unit_bytes(d->unit, 10));
    if (d->depth != 2 || !d->in_devices)
        return;
    if (strcmp(d->device, "disk") == 0 && *d->source)
        appliance_add_disk(d, d->source, 0);
    else if (strcmp(d->device, "disk") == 0)
        omit_device(a, "a disk that is no file");
    else if (strcmp(d->device, "interface") == 0)
        a->nets++;
    else if (!is_usual_device(d->device))
        omit_device(a, d->device);
}

// ---- XML ----

static void begin_element(void *opaque, const char *qualified, const char **attributes)
{
    struct description *d = opaque;
    const char *name = local_name(qualified);
    d->length = d->text[0] = 0; // NOLINT(bugprone-signed-char-misuse): it is 0
    if (d->depth == 0)
        d->kind = strcmp(name, "Envelope") == 0 ? OVF
                  : strcmp(name, "domain") == 0 ? LIBVIRT
                                                : UNKNOWN;
    if (d->kind == OVF)
        begin_ovf(d, name, attributes);
    else if (d->kind == LIBVIRT)
        begin_libvirt(d, name, attributes);
    if (++d->depth == DEPTH_LIMIT)
        d->fault = "it has too many levels";
}

static void end_element(void *opaque, const char *qualified)
{
    struct description *d = opaque;
    const char *name = local_name(qualified);
    d->depth--;
    if (d->kind == OVF)
        end_ovf(d, name);
    else if (d->kind == LIBVIRT)
        end_libvirt(d, name);
    d->length = d->text[0] = 0; // NOLINT(bugprone-signed-char-misuse): it is 0
}

static void appliance_take_text(void *opaque, const char *text, int length)
{
    struct description *d = opaque;
    size_t space = sizeof(d->text) - 1 - d->length;
    size_t used = (size_t)length < space ? (size_t)length : space;
    memcpy(d->text + d->length, text, used);
    d->length += used;
    d->text[d->length] = 0;
}

// Expat 2.9 deprecates XML_GetCurrentLineNumber(), but older versions lack its successor.
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
#define EXPAT_FUNCTIONS(X)                                                                         \
    X(XML_ErrorString)                                                                             \
    X(XML_GetCurrentLineNumber)                                                                    \
    X(XML_GetErrorCode)                                                                            \
    X(XML_Parse)                                                                                   \
    X(XML_ParserCreate)                                                                            \
    X(XML_ParserFree)                                                                              \
    X(XML_SetCharacterDataHandler)                                                                 \
    X(XML_SetElementHandler)                                                                       \
    X(XML_SetUserData)

struct expat {
#define EXPAT_MEMBER(name) __typeof__(name) *name; // NOLINT(bugprone-macro-parentheses)
    EXPAT_FUNCTIONS(EXPAT_MEMBER)
#undef EXPAT_MEMBER
};

static int load_expat(struct expat *expat, struct error *err)
{
    void *library = dlopen("libexpat.so.1", RTLD_NOW | RTLD_LOCAL);
    if (!library)
        return error_set(err, ENOSYS, "it is XML, which needs libexpat: install libexpat1");
#define FIND(name)                                                                                 \
    expat->name = (__typeof__(name) *)dlsym(library, #name);                                       \
    if (!expat->name)                                                                              \
        return error_set(err, ENOSYS, "this host's libexpat has no function " #name);
    EXPAT_FUNCTIONS(FIND)
#undef FIND
    return 0;
}
#pragma GCC diagnostic pop

static int appliance_parse(const struct expat *expat, struct description *d, const char *text,
                           size_t length, struct error *err)
{
    XML_Parser parser = expat->XML_ParserCreate(NULL);
    if (!parser)
        return error_set(err, ENOMEM, "out of memory");
    expat->XML_SetUserData(parser, d);
    expat->XML_SetElementHandler(parser, begin_element, end_element);
    expat->XML_SetCharacterDataHandler(parser, appliance_take_text);
    int r = 0;
    if (expat->XML_Parse(parser, text, (int)length, 1) != XML_STATUS_OK)
        r = error_set(err, EINVAL, "line %lu of its description: %s",
                      (unsigned long)expat->XML_GetCurrentLineNumber(parser),
                      expat->XML_ErrorString(expat->XML_GetErrorCode(parser)));
    else if (d->kind == UNKNOWN)
        r = error_set(err, EINVAL, "it is XML, but neither OVF nor a domain of libvirt");
    else if (d->fault)
        r = error_set(err, EINVAL, "%s", d->fault);
    else if (!d->appliance->disk_count)
        r = error_set(err, EINVAL, "it describes a machine without a disk");
    expat->XML_ParserFree(parser);
    return r;
}

// ---- the confined process ----

// Shared with the helper.
struct reading {
    struct expat expat; // only in the helper
    struct appliance appliance;
    size_t length;
    char text[];
};

static int appliance_prepare(void *arguments, struct error *err)
{
    struct reading *reading = arguments;
    int r = load_expat(&reading->expat, err);
    return r ? r : helper_enter_sandbox(NULL, err);
}

static int appliance_run(void *arguments, struct error *err)
{
    struct reading *reading = arguments;
    struct description d = {.appliance = &reading->appliance};
    return appliance_parse(&reading->expat, &d, reading->text, reading->length, err);
}

HELPER_KIND(appliance_helper, .name = "ferry-ovf", .prepare = appliance_prepare,
            .run = appliance_run);

int appliance_read(const char *text, size_t length, struct appliance *appliance, struct error *err)
{
    if (length > APPLIANCE_TEXT_LIMIT)
        return error_set(err, EFBIG, "its description has more than 1 MiB");
    auto_free struct reading *reading = calloc(1, sizeof(*reading) + length);
    if (!reading)
        return error_set(err, ENOMEM, "out of memory");
    memcpy(reading->text, text, length);
    reading->length = length;
    const struct helper_request request = {
        .kind = &appliance_helper, .arguments = reading, .size = sizeof(*reading) + length};
    struct helper_child child;
    int r = helper_child_start(&request, &child, err);
    if (r)
        return r;
    r = helper_child_wait(&child, err);
    *appliance = ((const struct reading *)child.shared)->appliance;
    helper_child_close(&child);
    // The process may have been taken over by what it has read.
    if (appliance->disk_count > APPLIANCE_DISKS_LIMIT)
        return error_set(err, EINVAL, "it has more than %d disks", APPLIANCE_DISKS_LIMIT);
    appliance->name[sizeof(appliance->name) - 1] = 0;
    appliance->omitted[sizeof(appliance->omitted) - 1] = 0;
    for (unsigned i = 0; i < APPLIANCE_DISKS_LIMIT; i++)
        appliance->disks[i][APPLIANCE_PATH_SIZE - 1] = 0;
    return r;
}
