#include "host/provision/new_machine.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/phrases.h"
#include "host/images/boot_reader.h"
#include "host/images/catalogue.h"
#include "host/images/image_format.h"
#include "host/machines/host_path.h"
#include "host/machines/image_check.h"
#include "host/machines/image_name.h"
#include "host/machines/login.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_options.h"
#include "host/machines/saved_machine.h"
#include "host/provision/imported_machine.h"
#include "vmm/helpers/port_forward.h"
#include "vmm/machine.h"

const char *const new_machine_agent_names[] = {"auto", "on", "off", NULL};

int new_machine_option_publish(void *options, const char *text, struct error *err)
{
    struct new_machine_options *o = options;
    if (o->port_count == PORT_FORWARDS_LIMIT)
        return error_set(err, EINVAL, "too many ports (maximum: %d)", PORT_FORWARDS_LIMIT);
    o->ports[o->port_count++] = text;
    return 0;
}

int new_machine_option_vars(void *config, const char *text, struct error *err)
{
    return machine_config_set_text(&((struct machine_config *)config)->firmware_vars, text, err);
}

int new_machine_option_boot(void *config, const char *text, struct error *err)
{
    return machine_config_set_boot(config, text, err);
}

int new_machine_publish(const struct new_machine_options *options, struct machine_config *config,
                        struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < options->port_count && !r; i++)
        r = machine_config_publish(config, options->ports[i], err);
    for (unsigned i = 0; options->port_count && i < config->net_count && !r; i++)
        r = port_forwards_check_distinct(config->nets[i].forwards, err);
    return r;
}

void new_machine_set_agent(const struct new_machine_options *options, struct machine_config *config)
{
    config->guest_agent =
        options->agent == AGENT_AUTO ? !config->kernel : options->agent == AGENT_ON;
}

enum { NOT_CHOSEN = 100 };

void new_machine_begin_options(struct machine_config *config)
{
    free(config->cpu_model);
    config->cpu_model = NULL;
    config->on_reboot = (enum on_reboot)NOT_CHOSEN;
    config->on_triple_fault = (enum on_triple_fault)NOT_CHOSEN;
    config->on_panic = (enum on_panic)NOT_CHOSEN;
}

int new_machine_end_options(struct new_machine *machine, struct machine_config *config)
{
    auto_config struct machine_config usual = {0};
    int r = machine_config_init(&usual);
    machine->chosen =
        (struct new_machine_choices){.nets = config->net_count != 0,
                                     .cpu = config->cpu_model != NULL,
                                     .on_reboot = (int)config->on_reboot != NOT_CHOSEN,
                                     .on_triple_fault = (int)config->on_triple_fault != NOT_CHOSEN,
                                     .on_panic = (int)config->on_panic != NOT_CHOSEN};
    if (!machine->chosen.on_reboot)
        config->on_reboot = usual.on_reboot;
    if (!machine->chosen.on_triple_fault)
        config->on_triple_fault = usual.on_triple_fault;
    if (!machine->chosen.on_panic)
        config->on_panic = usual.on_panic;
    return r || machine->chosen.cpu
               ? r
               : machine_config_set_text(&config->cpu_model, usual.cpu_model, NULL);
}

// ---- images ----

static int check_catalogue(const char *what, struct error *err)
{
    auto_catalogue struct catalogue catalogue = {0};
    struct published_image image;
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    r = catalogue_find(&catalogue, what, &image, err);
    return r == -ENOENT
               ? error_set(err, ENOENT, "'%s' isn't a file, and there's %s", what, err->message)
               : r;
}

// Checks the configuration before the image is known, with placeholders for what the image
// provides.
static int check_config(struct machine_config *config, bool is_file, struct error *err)
{
    int r = image_check_disks(config, err);
    struct machine_config whole = *config;
    if (!*whole.name)
        snprintf(whole.name, sizeof(whole.name), "vm");
    if (!whole.memory)
        whole.memory = NEW_MACHINE_IMAGE_MEMORY;
    if (!whole.cpus)
        whole.cpus = 1;
    if (is_file)
        whole.boot_count = 0;
    if (is_file && !whole.kernel && !whole.firmware && !whole.firmware_vars)
        whole.kernel = whole.name; // an imported machine may bring a kernel
    if (!whole.kernel && !whole.firmware)
        whole.firmware = FIRMWARE_UEFI;
    return r ? r : machine_config_check(&whole, err);
}

// A download can take a long time, so report predictable errors before it starts.
static int check_before_download(const struct new_machine *machine, struct machine_config *config,
                                 bool is_file, struct error *err)
{
    int described = check_config(config, is_file, err);
    if (described)
        return described;
    if (*config->name && saved_machine_has_directory(machine->runtime_dir, config->name))
        return saved_machine_refuse_name(machine->runtime_dir, config->name, err);
    return machine_files_check_host(config, err);
}

static bool new_machine_has_format(const char *path, enum image_format format)
{
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    return fd >= 0 && image_format_of(fd) == format;
}

// Whether a file is only a disk, which then boots by firmware or --kernel. Archives, also
// compressed ones, and configurations may bring a kernel that runs where firmware doesn't.
static bool new_machine_is_only_disk(const char *path)
{
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    const enum image_format format = fd < 0 ? IMAGE_FORMAT_ARCHIVE : image_format_of(fd);
    return format != IMAGE_FORMAT_ARCHIVE && format != IMAGE_FORMAT_XML &&
           !image_format_is_compressed(format);
}

// Finds the image in the store, or downloads or imports it.
static int new_machine_get_image(struct new_machine *machine, struct machine_config *config,
                                 const char *what, bool is_file, struct error *err)
{
    int r = is_file ? 0 : image_check_cpu(what, config, err);
    if (!r)
        r = image_store_open(&machine->store, NULL, err);
    if (r)
        return r;
    if (!is_file) {
        r = image_store_find(&machine->store, what, &machine->image, err);
        if (r != -ENOENT)
            return r;
    }
    r = is_file ? 0 : check_catalogue(what, err);
    if (!r)
        r = check_before_download(machine, config, is_file, err);
    if (!r && (!is_file || new_machine_is_only_disk(what)))
        r = image_check_early(machine->runtime_dir, config, err);
    if (r)
        return r;
    err->code = 0;
    // An imported image is removed if the machine fails to start. A downloaded image is kept.
    machine->store.added = is_file ? json_array() : NULL;
    char resolved[PATH_MAX];
    if (is_file && host_path_resolve(what, config, resolved, err) != 0)
        return -err->code;
    struct image_pull_options import = machine->transfer;
    import.resolved = resolved;
    import.is_implicit = true;
    return is_file
               ? image_store_import(&machine->store, what, NULL, &import, &machine->image, err)
               : image_store_pull(&machine->store, what, &machine->transfer, &machine->image, err);
}

// Uses the image's boot files to skip the firmware, if possible. A boot order or a file for UEFI
// variables needs firmware, and so does a screen, whose framebuffer only firmware sets up. An empty
// file means that the image has no boot files.
static int find_boot_files(struct new_machine *machine, const struct machine_config *config,
                           struct error *err)
{
    struct stat st;
    char path[PATH_MAX];
    int r = image_boot_files_path(&machine->image, path, err);
    if (!r && !config->boot_count && !config->firmware_vars && !config->screen &&
        stat(path, &st) == 0 && st.st_size)
        memcpy(machine->boot_files, path, sizeof(path));
    return r;
}

static int new_machine_add_installer(struct new_machine *machine, struct machine_config *config,
                                     const char *path, struct error *err)
{
    machine->from_iso = true;
    config->screen |= !machine->options.no_screen; // most installers need a screen
    // The ISO image comes after the other disks in the boot order. So the installer boots while the
    // disks are empty, and the installed system boots afterwards.
    return machine_option_add_disk_path(config, path, ",ro", false, err);
}

// For an installer ISO in the image store, such as one from a torrent. The image needn't stay held,
// because the disk inventory prevents its removal while a machine uses it.
static int new_machine_use_installer_image(struct new_machine *machine,
                                           struct machine_config *config, struct error *err)
{
    image_release(&machine->image);
    image_store_close(&machine->store);
    if (login_is_wanted(&machine->options.login) || machine->options.disk_size ||
        machine->options.disk_cache)
        return error_set(err, EINVAL,
                         "--user, --ssh-key, --user-data, --disk-size and --disk-cache cannot be "
                         "used with an installer. To add a disk, use --disk FILE,size=20G");
    return new_machine_add_installer(machine, config, machine->image.path, err);
}

static bool new_machine_is_installer(const struct image *image)
{
    return !*image->machine && new_machine_has_format(image->path, IMAGE_FORMAT_CDROM);
}

static int new_machine_prepare_image(struct new_machine *machine, struct machine_config *config,
                                     const char *what, bool is_file, struct error *err)
{
    int r = config->net_count ? 0 : machine_option_add_net(config, "user", err);
    if (!r)
        r = new_machine_get_image(machine, config, what, is_file, err);
    if (r)
        return r;
    if (new_machine_is_installer(&machine->image))
        return new_machine_use_installer_image(machine, config, err);
    machine->from_image = true;
    machine->imported = image_read_machine(&machine->image);
    machine->from_export = json_object_get(machine->imported, "export") != NULL;
    // Memory that the guest doesn't use returns to the host.
    config->balloon |= !machine->from_export && !config->tuning.prealloc;
    config->resizable |= !machine->imported && !machine->options.fixed_size;
    const bool allows_program = machine->options.agent != AGENT_OFF;
    r = machine->imported ? imported_machine_describe(machine, config, err) : 0;
    config->guest_program = allows_program && (config->guest_program || !machine->from_export);
    if (machine->imported || config->firmware)
        return r;
    if (config->kernel)
        return machine_option_add_root(config, machine->image.path, err);
    config->firmware = machine->image.firmware;
    return find_boot_files(machine, config, err);
}

// Whether `what` names an image in the catalog or the store. Such an image takes precedence over
// a file of the same name in the current directory.
static bool new_machine_names_image(const char *what)
{
    struct error ignored = {0};
    struct image_store store;
    struct image image;
    char path[PATH_MAX];
    if (strchr(what, '/'))
        return false;
    if (check_catalogue(what, &ignored) == 0)
        return true;
    // Opening a store would create its directory.
    if (image_store_default_path(path, &ignored) != 0 || access(path, F_OK) != 0 ||
        image_store_open(&store, path, &ignored) != 0)
        return false;
    bool is_stored = image_store_find(&store, what, &image, &ignored) == 0;
    if (is_stored)
        image_release(&image);
    image_store_close(&store);
    return is_stored;
}

int new_machine_check_options(const struct new_machine *machine, struct error *err)
{
    if (!machine->from_image && login_is_wanted(&machine->options.login))
        return error_set(err, EINVAL,
                         "--user, --ssh-key and --user-data require an image. To create one from a "
                         "disk, use `ferry image import`");
    if (!machine->from_image && machine->options.disk_size)
        return error_set(err, EINVAL,
                         "--disk-size requires an image. Use --disk FILE,size=SIZE instead");
    if (!machine->from_image && machine->options.disk_cache)
        return error_set(err, EINVAL,
                         "--disk-cache requires an image. Use --disk FILE,cache=MODE instead");
    return 0;
}

int new_machine_prepare(struct new_machine *machine, struct machine_config *config,
                        const char *what, struct error *err)
{
    enum boot_source source = BOOT_SOURCE_IMAGE;
    int r = new_machine_names_image(what) ? 0 : boot_source_recognise(what, config, &source, err);
    if (r)
        return r;
    switch (source) {
    case BOOT_SOURCE_KERNEL:
        if (config->kernel)
            return error_set(err, EINVAL, "'%s' is a kernel, so it cannot be used with --kernel",
                             what);
        return machine_config_set_text(&config->kernel, what, err);
    case BOOT_SOURCE_DISK:
        return machine_option_add_disk_path(config, what, ",format=raw", true, err);
    case BOOT_SOURCE_CDROM:
        return new_machine_add_installer(machine, config, what, err);
    case BOOT_SOURCE_FORMAT:
        return new_machine_prepare_image(machine, config, what, true, err);
    case BOOT_SOURCE_IMAGE:
        return new_machine_prepare_image(machine, config, what, false, err);
    }
    return 0;
}

// ---- the machine's own files ----

void new_machine_choose_name(struct new_machine *machine, struct machine_config *config)
{
    const char *base = *machine->image.distribution ? machine->image.distribution : "vm";
    const char *exported = json_field_text(json_object_get(machine->imported, "export"), "name");
    if (name_is_free(exported))
        base = exported;
    snprintf(config->name, sizeof(config->name), "%.*s", (int)sizeof(config->name) - 1, base);
    for (unsigned i = 2; saved_machine_has_directory(machine->runtime_dir, config->name); i++)
        snprintf(config->name, sizeof(config->name), "%.30s-%u", base, i);
    machine->chose_name = true;
}

static int create_directory(struct new_machine *machine, const char *name, struct error *err)
{
    int r = saved_machine_path(machine->runtime_dir, name, NULL, machine->directory, err);
    if (r)
        return r;
    r = saved_machine_reserve(machine->runtime_dir, name, err);
    if (r)
        return r;
    r = saved_migration_open(machine->runtime_dir, name, true, err);
    machine->created = r < 0 && r != -EBUSY && !saved_machine_exists(machine->runtime_dir, name);
    if (r < 0)
        return r;
    if (saved_machine_exists(machine->runtime_dir, name)) { // another command locked it first
        close(r);
        return saved_machine_refuse_name(machine->runtime_dir, name, err);
    }
    machine->record = r;
    machine->created = true;
    return 0;
}

static int new_machine_take_name(struct new_machine *machine, struct machine_config *config,
                                 struct error *err)
{
    int r = create_directory(machine, config->name, err);
    // Another command has chosen the same name. Both may have waited for one download.
    while (r == -EEXIST && machine->chose_name) {
        new_machine_choose_name(machine, config);
        err->code = 0;
        r = create_directory(machine, config->name, err);
    }
    return r;
}

int new_machine_choose_size(const struct image *image, uint64_t wanted, uint64_t *size,
                            struct error *err)
{
    uint64_t least = image->size > NEW_MACHINE_DISK_SIZE ? image->size : NEW_MACHINE_DISK_SIZE;
    if (wanted && wanted < image->size)
        return error_set(err, EINVAL, PHRASE_DISK_TOO_SMALL ": '%s' needs at least %llu MiB",
                         image->name, (unsigned long long)((image->size + 0xfffff) >> 20));
    *size = ((wanted ? wanted : least) + 511) / 512 * 512;
    return 0;
}

// Adds a disk of the machine's own, which starts as a copy of the image.
static int add_own_disk(const struct new_machine *machine, struct machine_config *config,
                        const struct image *image, const char *file, uint64_t size,
                        struct error *err)
{
    char path[PATH_MAX];
    bool first = image == &machine->image;
    int r = image_store_use(&machine->store, image, machine->directory, err);
    if (!r)
        r = saved_machine_path(machine->runtime_dir, config->name, file, path, err);
    if (!r)
        r = machine_option_add_disk_path(config, path, "", first, err);
    if (r)
        return r;
    struct disk_config *disk = &config->disks[first ? 0 : config->disk_count - 1];
    disk->size = size;
    disk->cache = machine->options.disk_cache;
    disk->is_raw = true; // the store has converted the image
    return machine_config_set_text(&disk->base, image->path, err);
}

static int add_further_disks(const struct new_machine *machine, struct machine_config *config,
                             struct error *err)
{
    json_t *digest;
    size_t i;
    json_array_foreach (json_object_get(machine->imported, "disks"), i, digest) {
        struct image image;
        char file[32];
        snprintf(file, sizeof(file), "disk%zu", i + 1);
        const char *reference = json_string_value(digest);
        int r = image_store_find(&machine->store, reference ? reference : "", &image, err);
        if (r)
            return error_prefix(err, "cannot add the imported machine's other disks");
        r = add_own_disk(machine, config, &image, file, image.size, err);
        image_release(&image);
        if (r)
            return r;
    }
    return 0;
}

static bool new_machine_needs_seed(const struct new_machine *machine)
{
    return !machine->from_export || login_is_wanted(&machine->options.login) ||
           json_object_get(json_object_get(machine->imported, "export"), "seed");
}

int new_machine_create(struct new_machine *machine, struct machine_config *config,
                       struct error *err)
{
    if (!machine->from_image)
        return 0;
    const json_t *further = json_object_get(machine->imported, "disks");
    if (config->disk_count + json_array_size(further) >= MACHINE_DISKS_LIMIT)
        return error_set(err, EINVAL, "too many disks (maximum: %d)", MACHINE_DISKS_LIMIT);
    uint64_t size = 0;
    int chosen = new_machine_choose_size(&machine->image, machine->options.disk_size, &size, err);
    if (chosen)
        return chosen;
    int r = new_machine_take_name(machine, config, err);
    if (!r)
        r = add_own_disk(machine, config, &machine->image, "disk", size, err);
    if (!r)
        r = image_name_record(machine->runtime_dir, config->name, machine->image.name, err);
    if (!r)
        r = add_further_disks(machine, config, err);
    if (!r)
        r = imported_machine_create_files(machine, config, err);
    if (!r)
        r = image_check_disks(config, err);
    char path[PATH_MAX];
    if (!r && config->firmware == FIRMWARE_UEFI && !config->firmware_vars) {
        r = saved_machine_path(machine->runtime_dir, config->name, "uefi-variables", path, err);
        if (!r)
            r = machine_config_set_text(&config->firmware_vars, path, err);
    }
    if (r)
        return r;
    machine_config_choose_macs(config); // the seed needs the MAC addresses
    const bool has_seed = new_machine_needs_seed(machine);
    // Only the catalog's images are known never to have been a machine.
    machine->options.login.is_of_clone = machine->is_copy || !*machine->image.distribution;
    if (has_seed)
        r = login_create(config, machine->directory, &machine->options.login, err);
    return r || !machine->imported ? r
                                   : imported_machine_arrange_disks(machine, config, has_seed, err);
}

// Ports, memory and disk locks aren't checked, because they only have to be free at the start.
static int new_machine_admit(const char *runtime_dir, struct machine_config *config,
                             struct error *err)
{
    char root[PATH_MAX];
    if (config->kernel && access(config->kernel, R_OK) != 0)
        return error_set_errno(err, errno, "cannot read kernel '%s'", config->kernel);
    if (config->initrd && access(config->initrd, R_OK) != 0)
        return error_set_errno(err, errno, "cannot read initrd '%s'", config->initrd);
    int r = machine_files_check_host(config, err);
    if (!r)
        r = host_path_check_neighbours(config, runtime_dir, err);
    if (!r)
        r = saved_machine_root(runtime_dir, root, err);
    return r ? r : inventory_admit(root, config, config->force ? ADMIT_FORCE : 0, err);
}

int new_machine_save(struct new_machine *machine, struct machine_config *config, struct error *err)
{
    int r = machine->created ? 0 : new_machine_take_name(machine, config, err);
    if (!r)
        r = new_machine_admit(machine->runtime_dir, config, err);
    if (!r && !config->force)
        r = machine_files_check_unmanaged(config, err);
    if (!r)
        r = migration_record_apply(machine->record, MIGRATION_EVENT_CREATED, NULL, err);
    if (r)
        return r;
    machine_config_choose_macs(config);
    const int created = machine_files_create_disks(config, UINT32_MAX, true, err);
    if (created < 0)
        return created;
    r = saved_machine_write(machine->runtime_dir, config, err);
    if (r)
        machine_files_undo_disks(config, (unsigned)created);
    else
        saved_machine_note_files(machine->runtime_dir, config->name);
    return r;
}

void new_machine_end(struct new_machine *machine, const struct machine_config *config, bool started)
{
    if (machine->record)
        close(machine->record);
    if (machine->created && !started)
        saved_machine_remove(machine->runtime_dir, config->name, NULL);
    login_keys_free(&machine->options.login.keys);
    json_decref(machine->imported);
    if (machine->from_image) {
        image_release(&machine->image);
        if (!started)
            image_store_remove_added(&machine->store);
        image_store_close(&machine->store);
    }
    json_decref(machine->store.added);
}
