// Builds the new machine for `ferry run WHAT` from an image, a disk or an ISO file: its disks, and
// the other devices and files that it needs.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "host/images/image_store.h"
#include "host/machines/login.h"
#include "host/provision/boot_source.h"
#include "vmm/config/machine_config.h"
#include "vmm/helpers/port_forward.h"

// The default sizes. The disk of a machine from an image takes space only for what the guest
// writes.
#define NEW_MACHINE_MEMORY       (UINT64_C(512) << 20)
#define NEW_MACHINE_IMAGE_MEMORY (UINT64_C(1) << 30)
#define NEW_MACHINE_DISK_SIZE    (UINT64_C(10) << 30)

// Whether a machine gets a guest agent port. With AGENT_AUTO, machines that boot from a disk get
// one. Machines with --kernel don't, so that they stay minimal.
enum agent_choice { AGENT_AUTO, AGENT_ON, AGENT_OFF };
extern const char *const new_machine_agent_names[];

// What `ferry run` and `ferry vm create` need besides the configuration.
struct new_machine_options {
    const char *ports[PORT_FORWARDS_LIMIT]; // --publish
    unsigned port_count;
    uint64_t disk_size; // for a machine from an image; 0: 10 GiB, or more if the image needs it
    enum block_cache disk_cache; // of the disks that are made from the image
    int agent;                   // enum agent_choice
    bool no_screen;              // add no screen, even for an ISO image
    bool fixed_size;             // don't make an image-based machine resizable
    bool nested; // add +nested to the CPU model, whichever option or image chooses it
    struct login_options login;
};

// `type` is the struct with the command's values, `config` its member of struct machine_config, and
// `options` that of struct new_machine_options.
#define OPTIONS_NEW_MACHINE(type, config, options)                                                 \
    OPTIONS_LASTING(type, config, options), OPTIONS_FIRST_BOOT(type, options)
#define OPTIONS_FIRST_BOOT(type, options)                                                          \
    SIZE_OPTION("disk-size", "SIZE", type, options.disk_size,                                      \
                "Root disk size for an image (default: 10G)"),                                     \
        CHOICE_OPTION("disk-cache", "writeback|writethrough|none|unsafe", config_disk_cache_names, \
                      type, options.disk_cache,                                                    \
                      "Root disk cache mode for an image; see --disk (default: writeback)"),       \
        OPTIONS_LOGIN(type, options.login)
#define OPTIONS_LASTING(type, config, options)                                                     \
    MEMBER_CALL_OPTION(                                                                            \
        "publish", "[ADDRESS:]PORT[:GUESTPORT][/udp]", new_machine_option_publish, type, options,  \
        "Forward a host port to the guest over --net user or a named network (repeatable)",        \
        .letter = 'p'),                                                                            \
        FLAG_OPTION("resizable", type, config.resizable,                                           \
                    "Let `ferry set` grow the running machine to 16 vCPUs and by 64G (default "    \
                    "for images)"),                                                                \
        FLAG_OPTION("fixed-size", type, options.fixed_size,                                        \
                    "Disable live resizing, even for an image", .excludes = "resizable"),          \
        FLAG_OPTION(                                                                               \
            "screen", type, config.screen,                                                         \
            "Add a display, keyboard and pointer for `ferry screen`, `screenshot` and `type`"),    \
        FLAG_OPTION("nested", type, options.nested,                                                \
                    "Enable nested virtualization, so that the guest can run its own VMs"),        \
        CHOICE_OPTION("firmware", "uefi|bios", firmware_names, type, config.firmware,              \
                      "Firmware to use when booting without --kernel (default: uefi if a disk is " \
                      "UEFI-bootable)"),                                                           \
        MEMBER_CALL_OPTION("firmware-vars", "FILE", new_machine_option_vars, type, config,         \
                           "Store UEFI variables in FILE, creating it if needed (default: "        \
                           "discard them when the machine stops)"),                                \
        MEMBER_CALL_OPTION("boot", "DISK[,DISK]...", new_machine_option_boot, type, config,        \
                           "Firmware boot order, such as disk1,disk0 (default: disk order)",       \
                           .excludes = "kernel", .separator = ","),                                \
        CHOICE_OPTION("agent", "auto|on|off", new_machine_agent_names, type, options.agent,        \
                      "Add the guest agent ports that `ferry exec` requires; auto adds QEMU's "    \
                      "when booting from a disk and ferry's for images (default: auto)")
int new_machine_option_publish(void *options, const char *text, struct error *err);
int new_machine_option_vars(void *config, const char *text, struct error *err);
int new_machine_option_boot(void *config, const char *text, struct error *err);

// Adds the published ports to the configuration. Returns 0 or -errno with a message.
int new_machine_publish(const struct new_machine_options *options, struct machine_config *config,
                        struct error *err);
// Decides whether the machine gets a guest agent port, once the configuration is complete.
void new_machine_set_agent(const struct new_machine_options *options,
                           struct machine_config *config);

// Which settings the user has given explicitly, even if with their default values.
struct new_machine_choices {
    bool nets, cpu, on_reboot, on_triple_fault, on_panic;
};

struct new_machine {
    const char *runtime_dir; // the command's option; may be NULL
    struct new_machine_options options;
    struct image_pull_options transfer; // how the image's progress is shown
    struct new_machine_choices chosen;
    // Set by new_machine_prepare().
    bool from_iso;
    bool from_image;
    bool is_copy;     // its disk starts as that of a cached boot
    bool from_export; // the image is an exported snapshot, whose guest may have no login
    struct image_store store;
    struct image image;        // held until new_machine_end()
    json_t *imported;          // the record of an imported machine, or NULL
    char boot_files[PATH_MAX]; // for a boot without firmware; "" for none
    char directory[PATH_MAX];
    bool created; // this command has created `directory`
    // The descriptor of the migration record, or 0. Its lock keeps `ferry rm` from removing the
    // directory, and the machine's process inherits it.
    int record;
    bool chose_name; // ferry chose the name, and may choose another
};

// Call these before and after options change a new `config`, which is invalid in between. They fill
// in machine->chosen. The second function returns 0 or -ENOMEM.
void new_machine_begin_options(struct machine_config *config);
int new_machine_end_options(struct new_machine *machine, struct machine_config *config);
// Adds the image or file `what` to the configuration. Downloads or imports the image if the store
// does not have it. Returns 0 or -errno with a message.
int new_machine_prepare(struct new_machine *machine, struct machine_config *config,
                        const char *what, struct error *err);
// Returns -EINVAL with a message if a machine without an image has options that only images use.
int new_machine_check_options(const struct new_machine *machine, struct error *err);
// Chooses the size of the disk of a machine from an image. `wanted` is the user's choice, or 0.
// Returns 0 or -errno with a message.
int new_machine_choose_size(const struct image *image, uint64_t wanted, uint64_t *size,
                            struct error *err);
// For a machine from an image, which has its name now: creates its data directory, describes its
// disk, and sets up the login. Fails if there is already a machine with this name. Does nothing for
// other machines.
int new_machine_create(struct new_machine *machine, struct machine_config *config,
                       struct error *err);
// Call this after new_machine_create() instead of starting the machine. Creates its missing disks
// and saves its configuration for `ferry start`. Returns 0 or -errno with a message.
int new_machine_save(struct new_machine *machine, struct machine_config *config, struct error *err);
// Chooses an unused name, such as "debian" or "debian-2", or "vm" if there is no distribution.
void new_machine_choose_name(struct new_machine *machine, struct machine_config *config);
// Frees the struct. If the machine did not start, removes what was created for it.
void new_machine_end(struct new_machine *machine, const struct machine_config *config,
                     bool started);
