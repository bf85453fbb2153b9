// The configuration of a machine. `ferry run` builds it from its options, --config reads it from a
// file, and `ferry inspect` prints it. The struct owns its strings.
//
// It has what the host gives to the machine, so it comes only from the host's records and from its
// user. What all others say is a struct guest_hardware (guest_hardware.h).
//
// Only the files of this directory know the members of its JSON. All other code uses the struct,
// and passes the JSON on as a whole. tests/repo/layers.py checks that.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"
#include "devices/block/block_backend.h"
#include "devices/rate_limiter.h"
#include "vmm/config/builtin_devices.h"
#include "vmm/config/config_members.h"
#include "vmm/config/config_origin.h"
#include "vmm/config/disk_identity.h"
#include "vmm/config/host_tuning.h"
#include "vmm/config/machine_lineage.h"
#include "vmm/config/nic_rules.h"
#include "vmm/firmware.h"
#include "vmm/sched/cpu_settings.h"

enum {
    MACHINE_CPUS_LIMIT = 64,
    MACHINE_DISKS_LIMIT = 16,
    DISK_BACKING_LIMIT = 8,
    DISK_SERIAL_SIZE = 41,
    DISK_SEEN_SERIAL_LENGTH = 20, // virtio 1.2, 5.2.6
    MACHINE_NETS_LIMIT = 8,
    MACHINE_NET_QUEUES_LIMIT = 8, // queue pairs of one NIC
    MACHINE_OEM_STRINGS_LIMIT = 16,
    MACHINE_SHARES_LIMIT = 8,
};

// Disks and networks keep their number, from which their ID ("disk0") and their default MAC address
// are derived. They also keep their PCI slot (machine_slots.h). The number and the slot determine
// how the guest sees the device.
extern const char *const config_disk_cache_names[]; // by enum block_cache, ended by NULL

struct disk_config {
    unsigned number; // unique among the disks
    unsigned slot;   // PCI slot; 0: none yet
    struct disk_identity identity;
    char *path;
    char *base;    // a raw image that the disk starts as; NULL for none. The image at `path` then
                   // has only the changes (devices/block/block_overlay.h).
    uint64_t size; // at the start, an image that is missing or smaller gets this size; 0: as it is
    // It is a raw image, whatever it starts with. Guests write what they like to their disks, so
    // this holds for all disks of a configuration that aren't qcow2. Never saved.
    bool is_raw;
    // The user has said that it is a qcow2 file, which a helper serves (vmm/qcow2/qcow2_helper.h).
    bool is_qcow2;
    char *backing[DISK_BACKING_LIMIT]; // the files that its headers may name; the rest is NULL
    // ferry 0.3.0 has set this for paths that a migration's source has named. Their links aren't
    // a user's, so they are never recorded (host/machines/host_path.h).
    bool no_links;
    // Only this host can reach the storage, so a lock on a block device keeps all others away. The
    // cluster says so with each start; never saved.
    bool is_local;
    bool read_only;
    bool no_backup; // backups omit it
    enum block_cache cache;
    uint32_t sector_size;          // sector size for the guest: 512 or 4096; 0 = that of the image
    char serial[DISK_SERIAL_SIZE]; // the guest sees its first 20 characters; "": the disk's ID
    struct rate_limits limits;
    struct reconnect_delay reconnect_delay; // of an NBD disk
};

// NET_NONE: no network; must be the only entry. NET_USER: through the relay, without privileges.
// NET_SOCKET: to another machine, or to any program that speaks its format. NET_NAMED: a network
// that `ferry net create` has made (host/networks/network.h). NET_MACVTAP: the LAN at an interface
// of the host (host/networks/macvtap.h).
enum net_kind { NET_TAP, NET_NONE, NET_USER, NET_SOCKET, NET_NAMED, NET_MACVTAP };

struct net_config {
    unsigned number; // unique among the networks
    unsigned slot;
    enum net_kind kind;
    char *interface; // a tap; the host's interface of a macvtap; a socket's path; a network's name
    char *forwards;  // for NET_USER and NET_NAMED: "tcp=8080:80,udp=53", or NULL for none
    char *allow; // for NET_USER: what the guest may reach (base/net/net_reach.h); NULL: the default
    bool listens;              // for a socket: the other end connects to this one
    unsigned queues;           // of taps and named networks: queue pairs of the NIC
    struct rate_limits limits; // of each direction
    struct nic_rules rules;    // for NET_NAMED
    bool link_down;            // as if the cable were unplugged
    uint8_t mac[6];            // all zero: derived from the machine's name and the network's number
};

// Connections between guest and host (virtio-vsock); the socket's path is NULL for none.
struct vsock_config {
    uint32_t cid;
    char *socket;
};

// A folder of the host that the guest can mount (devices/virtio/virtio_fs.h).
struct share_config {
    char *path;
    char *tag;   // the name of the file system in the guest
    char *mount; // where the guest mounts it, if the machine has a seed (host/images/seed.h)
    bool read_only;
    unsigned slot;
};

enum on_reboot { ON_REBOOT_RESTART, ON_REBOOT_EXIT };
// What happens after the guest's kernel has reported a panic.
enum on_panic { ON_PANIC_CRASH, ON_PANIC_RESET, ON_PANIC_PAUSE, ON_PANIC_IGNORE };
enum on_triple_fault { ON_TRIPLE_FAULT_CRASH, ON_TRIPLE_FAULT_RESET };
// When ferry starts the machine again after it stops. The values mean what they mean for docker.
// RESTART_ON_BOOT only starts the machine with its host, like libvirt's autostart.
enum restart_policy {
    RESTART_NO,
    RESTART_ON_FAILURE,
    RESTART_ALWAYS,
    RESTART_UNLESS_STOPPED,
    RESTART_ON_BOOT
};

static inline bool restart_policy_follows_end(enum restart_policy policy)
{
    return policy != RESTART_NO && policy != RESTART_ON_BOOT;
}

static inline bool restart_policy_follows_boot(enum restart_policy policy)
{
    return policy != RESTART_NO && policy != RESTART_ON_FAILURE;
}

// The names by value. Each list ends with NULL.
extern const char *const machine_on_reboot_names[];
extern const char *const machine_on_panic_names[];
extern const char *const machine_on_triple_fault_names[];
extern const char *const machine_restart_names[];

// The size at which a resizable machine was started, and how far it can grow. The guest's ACPI
// tables, memory map and disk queues depend on these values, so they survive reboots, migrations
// and snapshots, and only a cold start chooses new ones. All zero if the size is fixed.
struct boot_size {
    unsigned cpus, max_cpus;
    uint64_t memory, max_memory; // bytes; the difference is the size of the virtio-mem region
};

struct machine_config {
    char name[NAME_LIMIT + 1];
    // What other machines of a named network call it, if that isn't `name`: the processes of a
    // cluster's machines have their UUID as name. It is no part of the configuration.
    char network_name[NAME_LIMIT + 1];
    struct uuid uuid;
    struct machine_lineage lineage;
    char *kernel;
    char *initrd; // NULL for none
    char *append; // "" for none
    enum firmware firmware;
    // The file with the UEFI variables, which is made if it is missing. NULL: the variables last as
    // long as the process.
    char *firmware_vars;
    // The numbers of the disks that firmware tries first. The other disks follow in their order.
    unsigned boot[MACHINE_DISKS_LIMIT];
    unsigned boot_count;
    // Type 11 strings of the SMBIOS tables, from which systemd also reads credentials:
    // "io.systemd.credential:NAME=VALUE". Only machines with firmware have these tables.
    char *oem_strings[MACHINE_OEM_STRINGS_LIMIT];
    unsigned oem_string_count;
    // One more such string, with the guest's private SSH key, or NULL. It is no part of the
    // configuration: only the machine's process has it (host/machines/login.h).
    char *secret_oem_string;
    // While a machine is being resized, these are the larger of its requested and actual size.
    unsigned cpus;
    uint64_t memory; // bytes
    // The user's limits for live resizing. A maximum of 0 means the default if `resizable` is set,
    // and otherwise a fixed size.
    bool resizable;
    unsigned max_cpus;
    uint64_t max_memory;        // bytes
    struct boot_size boot_size; // only for running machines and saved memory
    char *cpu_model;            // "host", "x86-64-v2", ... and optionally ",+feature,-feature"
    struct cpu_settings cpu_time;
    struct host_tuning tuning;
    struct disk_config disks[MACHINE_DISKS_LIMIT];
    unsigned disk_count;
    struct net_config nets[MACHINE_NETS_LIMIT];
    unsigned net_count;
    // One boolean for each setting of builtin_devices.h, such as `balloon` and `guest_agent`.
#define BUILTIN_MEMBER(name, position, id, create, key, ...) bool key;
    BUILTIN_DEVICE_TABLE(BUILTIN_MEMBER, BUILTIN_SKIP)
    struct vsock_config vsock;
    struct share_config shares[MACHINE_SHARES_LIMIT];
    unsigned share_count;
    unsigned builtin_slots[BUILTIN_DEVICES];
    enum on_reboot on_reboot;
    enum on_triple_fault on_triple_fault;
    enum on_panic on_panic;
    enum restart_policy restart;
    unsigned restart_limit; // of RESTART_ON_FAILURE: how often in a row; 0: always
    bool temporary;         // removed with its files when it stops
    bool debug_exit;
    // What the cluster's path access policy says about the paths (path_rules.h), or NULL. Only
    // requests between this host's programs have it.
    json_t *path_rules;
    bool force; // run a stock image even if this KVM emulates ring 0
};

// Sets the defaults: 1 CPU, 512 MiB, CPU model "host", the default devices, restart on reboot,
// stop as crashed on triple fault and panic. Returns 0 or -ENOMEM.
int machine_config_init(struct machine_config *config);
void machine_config_free(struct machine_config *config);
#define auto_config __attribute__((cleanup(machine_config_free)))
// Parses no, on-failure[:N], always, unless-stopped or on-boot.
int machine_config_parse_restart(const char *text, enum restart_policy *restart, unsigned *limit,
                                 struct error *err);
const char *machine_config_network_name(const struct machine_config *config);
// Fails if a text isn't UTF-8, which JSON demands. machine_config_check() includes this.
int machine_config_check_texts(const struct machine_config *config, struct error *err);
// Checks everything that needs no access to files: ranges, names, duplicates.
int machine_config_check(const struct machine_config *config, struct error *err);
// Replaces a string of a configuration by a copy of `text`, which may be NULL.
int machine_config_set_text(char **member, const char *text, struct error *err);

// ---- copies and differences ----
// Functions that return an int return 0, or -ENOMEM with a message.

// Replaces `to`, which may be zeroed, by a copy.
int machine_config_copy(struct machine_config *to, const struct machine_config *from,
                        struct error *err);
// Replaces these members of `to` by copies.
int machine_config_take(struct machine_config *to, const struct machine_config *from,
                        config_members members, struct error *err);
// Gives these members the values of machine_config_init().
int machine_config_reset(struct machine_config *config, config_members members, struct error *err);
// Returns the members that would be saved differently.
config_members machine_config_differences(const struct machine_config *a,
                                          const struct machine_config *b);
// Writes "cpus, memory" for a message, and returns `out`.
const char *config_members_format(config_members members, char *out, size_t size);

// ---- JSON ----

// Returns a new JSON object, or NULL if memory is exhausted or a text isn't UTF-8.
json_t *machine_config_to_json(const struct machine_config *config);
// The same with only these members.
json_t *machine_config_part_to_json(const struct machine_config *config, config_members members);
// The same for a request to another program of this host, which also learns which disks are local.
// The name may be empty. Returns NULL with a message.
json_t *machine_config_to_request(const struct machine_config *config, struct error *err);
// Applies the object's members to *config. Fails on an unknown key or a wrong type, and names it in
// the message. An origin that isn't trusted gets -EPERM for each member that concerns the host.
int machine_config_from_json(struct machine_config *config, const json_t *object,
                             enum config_origin origin, struct error *err);
// The same, but first replaces `config`, which may be zeroed, by the defaults.
int machine_config_read(struct machine_config *config, const json_t *object,
                        enum config_origin origin, struct error *err);
// The same for only these members. Others aren't checked.
int machine_config_read_part(struct machine_config *config, const json_t *object,
                             config_members members, enum config_origin origin, struct error *err);
// Applies a file. The message names the file and, if it is not JSON, the line.
int machine_config_from_file(struct machine_config *config, const char *path,
                             enum config_origin origin, struct error *err);
// Returns the members that a configuration has. `object` may be NULL.
config_members config_members_in(const json_t *object);
// A key of saved configurations that is no part of the machine (host/disks/relocation.h).
#define MACHINE_CONFIG_SAVED_IN "saved_in"

// ---- single settings ----

// Parses the names of disks, as "disk1,disk0", into config->boot.
int machine_config_set_boot(struct machine_config *config, const char *text, struct error *err);
// Takes the disks that the machine doesn't have out of its boot order.
void machine_config_trim_boot(struct machine_config *config);
// Adds a copy of `text` to config->oem_strings.
int machine_config_add_oem_string(struct machine_config *config, const char *text,
                                  struct error *err);
void machine_config_clear_oem_strings(struct machine_config *config);

// Adds the folder of a --share option: DIR[:/PATH][,ro]. A comma in a path must be doubled.
int machine_config_add_share(void *to, const char *text, struct error *err);
// Adds a copy of a folder, and chooses its tag and its mount point if they are NULL.
int machine_config_append_share(struct machine_config *config, const struct share_config *like,
                                struct error *err);
void machine_config_remove_share(struct machine_config *config, unsigned index);
// Returns a folder's object in a configuration, to which its machine may add "connected" and
// "reason".
json_t *machine_config_share_in(const json_t *config_json, unsigned index);
// Returns 0, or -ENOTSUP with a message that names a shared folder and starts with `what`, the
// thing that is impossible with it.
int machine_config_check_no_shares(const struct machine_config *config, const char *what,
                                   struct error *err);

// Returns -ENOTSUP with the message that `what`, such as "a cluster", can't use this qcow2 file.
int disk_config_refuse_qcow2(const char *path, const char *what, struct error *err);
// Sets the serial number. Returns 0, or -EINVAL with a message. `text` may be NULL, which fails.
int disk_config_set_serial(struct disk_config *disk, const char *text, struct error *err);
// Whether the machine reaches the disk by NBD, and so has a socket.
bool disk_config_is_served(const struct disk_config *disk);
// Which of a served disk's files that socket is.
static inline enum block_file_role disk_config_socket_role(const struct disk_config *disk)
{
    return disk->is_qcow2 ? BLOCK_IN_BASE : BLOCK_IN_IMAGE;
}
// Refuses options that don't fit the disk's format: -EINVAL with a message.
int disk_config_check_format(const struct disk_config *disk, struct error *err);
// Adds a copy of `path` to disk->backing. Returns 0, or -errno with a message.
int disk_config_allow_backing(struct disk_config *disk, const char *path, struct error *err);
void disk_config_clear_backing(struct disk_config *disk);
// For a disk that gets a new file, which is always raw.
void disk_config_make_raw(struct disk_config *disk);
// Gives `disk` the format and the backing files of another disk. Returns 0 or -errno with a
// message.
int disk_config_take_format(struct disk_config *disk, const struct disk_config *from,
                            struct error *err);
// Returns disk->backing as a new array.
json_t *disk_config_backing_json(const struct disk_config *disk);

// Parses a --vsock option: cid=N,socket=PATH.
int machine_config_set_vsock(void *to, const char *text, struct error *err);

// ---- disks and NICs ----

enum { DEVICE_ID_SIZE = 16, DEVICE_NUMBER_ANY = UINT_MAX };
// The IDs "disk0" and "net0", as strings that live until the end of the enclosing block.
#define DISK_ID(number) device_id_format("disk", number, (char[DEVICE_ID_SIZE]){0})
#define NET_ID(number)  device_id_format("net", number, (char[DEVICE_ID_SIZE]){0})
const char *device_id_format(const char *kind, unsigned number, char out[DEVICE_ID_SIZE]);
// Return the number in an ID, or -1. `id` may be NULL.
int disk_id_parse(const char *id);
int net_id_parse(const char *id);

// Return a disk or a NIC, or NULL. `config` may be NULL. As with strchr(), the result may
// be changed only if `config` may.
struct disk_config *machine_config_find_disk(const struct machine_config *config, unsigned number);
struct disk_config *machine_config_find_disk_id(const struct machine_config *config,
                                                const char *id);
struct disk_config *machine_config_find_path(const struct machine_config *config, const char *path);
struct disk_config *machine_config_find_identity(const struct machine_config *config,
                                                 const struct disk_identity *identity);
struct net_config *machine_config_find_net(const struct machine_config *config, unsigned number);
struct net_config *machine_config_find_net_id(const struct machine_config *config, const char *id);
// A running machine and its saved configuration can number their devices differently. These return
// the device in `config` that corresponds to a device of the other configuration, or NULL. NICs are
// matched by MAC address. Disks are matched by UUID, or by path if either of them has none.
struct disk_config *machine_config_match_disk(const struct machine_config *config,
                                              const struct disk_config *disk);
struct net_config *machine_config_match_net(const struct machine_config *config,
                                            const struct machine_config *other,
                                            const struct net_config *net_of_other);
bool machine_config_has_device(const struct machine_config *config, const char *id);
// Like net_count, but "none" doesn't count.
unsigned machine_config_nic_count(const struct machine_config *config);
// Whether both exist, and would be saved in the same way.
bool disk_config_equal(const struct disk_config *a, const struct disk_config *b);
bool net_config_equal(const struct net_config *a, const struct net_config *b);

// Add a copy of a device at the end, with this number or, for DEVICE_NUMBER_ANY, the lowest free
// one. Return 0 or -errno with a message.
int machine_config_append_disk(struct machine_config *config, const struct disk_config *like,
                               unsigned number, struct error *err);
int machine_config_append_net(struct machine_config *config, const struct net_config *like,
                              unsigned number, struct error *err);
// Remove one entry. The entries after it move up by one.
void machine_config_remove_disk(struct machine_config *config, unsigned index);
void machine_config_remove_net(struct machine_config *config, unsigned index);
// The same by an ID. Returns -ENOENT with a message that lists the devices.
int machine_config_remove_device(struct machine_config *config, const char *id, struct error *err);
// Add a disk or network from an element of the JSON arrays "disks" or "nets". Return 0 or -errno
// with a message: -EPERM unless the origin is trusted.
int machine_config_add_disk_json(struct machine_config *config, const json_t *object,
                                 enum config_origin origin, struct error *err);
int machine_config_add_net_json(struct machine_config *config, const json_t *object,
                                enum config_origin origin, struct error *err);
// Return a disk or network as such an element: a new object, or NULL if it would be missing a
// member.
json_t *disk_config_to_json(const struct disk_config *disk);
json_t *net_config_to_json(const struct net_config *net);

// Parses a --cpus option: from 1 to MACHINE_CPUS_LIMIT.
int machine_config_parse_cpus(const char *text, unsigned *cpus, struct error *err);
// Adds the disk of a --disk option: PATH[,ro][,size=SIZE][,base=PATH][,cache=...]... A comma in a
// path must be doubled.
int machine_config_add_disk(struct machine_config *config, const char *text, struct error *err);
// Fails with -EINVAL if the guest can't tell a disk from index `first` on from an earlier one by
// its serial number. Only for new disks: machines of 0.3.0 may have equal numbers.
int machine_config_refuse_equal_serials(const struct machine_config *config, unsigned first,
                                        struct error *err);
// Whether the NIC is connected through a tap interface.
static inline bool net_has_tap(const struct net_config *net)
{
    return net->kind == NET_TAP || net->kind == NET_NAMED || net->kind == NET_MACVTAP;
}
// Adds the network of a --net option: NAME[,queues=N][,ip=ADDRESS][,open=RULE]...[,router],
// user, both with [,tcp=SPEC][,udp=SPEC]...; tap=INTERFACE[,queues=N], macvtap=IF[,queues=N] or
// socket=PATH[,listen]; each with [,mac=XX:XX:XX:XX:XX:XX] and limits like a disk; or none.
int machine_config_add_net(struct machine_config *config, const char *text, struct error *err);
// Forwards a port of the host to the guest, as a --publish option says:
// [ADDRESS:]HOSTPORT[:GUESTPORT][/udp]. The first network of the kind NET_USER gets it, or else the
// first named network. A machine without networks gets one of the kind NET_USER.
int machine_config_publish(struct machine_config *config, const char *text, struct error *err);
// The reverse, for [ADDRESS:]HOSTPORT[/udp]. Returns -ENOENT with a message for other ports.
int machine_config_unpublish(struct machine_config *config, const char *text, struct error *err);
// Returns a NIC as the value of --net, with its ports and rules, but without its MAC address and
// limits. The text is cut off at `size` bytes.
const char *net_config_format(const struct net_config *net, char *out, size_t size);
// Returns the MAC address of a NIC: the configured one, or one derived from the machine's
// name.
void machine_config_net_mac(const struct machine_config *config, unsigned index, uint8_t mac[6]);
// Give an address to each NIC without one. The first function is for a new machine, which has its
// name already, and the second one for NICs that are added to a machine.
void machine_config_choose_macs(struct machine_config *config);
int machine_config_add_macs(struct machine_config *config, struct error *err);
// Removes the MAC address and the IP address of a NIC that was copied from another machine.
void machine_config_forget_addresses(struct net_config *net);
// Gives another name to a machine whose guest runs and knows its addresses.
void machine_config_rename(struct machine_config *config, const char *name);
