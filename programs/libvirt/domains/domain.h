// A machine of this host as libvirt's clients see it. Each call reads it anew from ferry's records.
// Functions that return an int return 0, or -errno with a message in call->err.
#pragma once

#include "base/control/control_client.h"
#include "base/json_fields.h"
#include "programs/libvirt/rpc/call.h"
#include "vmm/config/machine_config.h"

enum { DOMAIN_NAME_SIZE = 200, DOMAIN_TARGET_SIZE = 24, DOMAIN_DISK_NUMBERS = 100 };
enum { DOMAIN_LIVE = 1, DOMAIN_CONFIG = 2 }; // flags: which configuration a call means
enum domain_state { DOMAIN_NO_STATE, DOMAIN_RUNNING, DOMAIN_PAUSED = 3, DOMAIN_SHUT_OFF = 5 };

// A configuration as clients see it: the disks are in the guest's order, and each has a target,
// such as "vda". Each NIC has its MAC address, and the network "none" is left out. Initialize with
// {0}.
struct domain_config {
    struct machine_config config;
    char targets[DOMAIN_DISK_NUMBERS][DOMAIN_TARGET_SIZE]; // by the numbers of the disks
    json_t *drives; // the targets of the CD-ROM drives, and whether each boots first; may be NULL
    // The format of each disk's last backing file, after storage_trim_backing(); otherwise NULL.
    const char *last_formats[DOMAIN_DISK_NUMBERS];
};

static inline void domain_config_free(struct domain_config *described)
{
    machine_config_free(&described->config);
    json_decref(described->drives);
    described->drives = NULL;
}
#define auto_domain_config __attribute__((cleanup(domain_config_free)))

// Initialize with {0}.
struct domain {
    char machine[NAME_LIMIT + 1]; // ferry's name
    char name[DOMAIN_NAME_SIZE];  // libvirt's name
    struct uuid uuid;
    int id; // that of the process; -1: the domain doesn't run
    enum domain_state state;
    bool is_persistent, is_in_cluster;
    struct domain_config *running, *saved; // one of the two may be NULL
    // The parts of the client's XML for which a configuration has no place
    // (docs/internals/libvirt.md).
    json_t *labels;
    json_t *summary;               // the result of "query"
    struct control_client *client; // NULL: the machine doesn't run, or doesn't answer
    int lock;                      // 0: none
    // Only set for writing the XML.
    unsigned vnc_port; // 0: nothing listens
    bool shows_password;
};

void domain_close(struct domain *domain);
#define auto_domain __attribute__((cleanup(domain_close)))

// Derives ferry's name from the name of a domain or a snapshot, which may have any characters.
void domain_derive_name(const char *name, bool allows_dots, char out[NAME_LIMIT + 1]);
// Returns -ENOENT if there is no such machine. With `lock`, other clients can't change or create
// the domain until domain_close(). Removes a transient domain that has stopped.
int domain_open(struct libvirt_call *call, const char *machine, bool lock, struct domain *domain);
// Opens the file whose bytes stand for domains and their VNC ports in locks. Returns a descriptor,
// or -1 with errno.
int domain_open_locks(const struct libvirt_call *call);
// Returns a new set of the names of all machines, or NULL with a message.
json_t *domain_list_machines(struct libvirt_call *call);
// Calls visit() for each domain until it returns non-zero, and returns that result.
int domain_each(struct libvirt_call *call,
                int (*visit)(struct libvirt_call *call, struct domain *domain, void *opaque),
                void *opaque);
// Whether the flags of ConnectListAllDomains select the domain.
bool domain_is_selected(struct libvirt_call *call, const struct domain *domain, uint32_t flags);
// Runs a procedure that has on_domain().
int domain_run_procedure(struct libvirt_call *call);
// For the entries of procedures that change a domain's files.
#define DOMAIN_EDITS .changes = true, .locks = true, .slow = true

// Adds the reference to the domain to the reply.
int domain_reply(struct libvirt_call *call, const struct domain *domain);
int domain_check_running(struct libvirt_call *call, const struct domain *domain);
// Calls a method of the running machine. Takes ownership of `params`. `result` may be NULL.
int domain_call(struct libvirt_call *call, const struct domain *domain, const char *method,
                json_t *params, json_t **result);

// The numbers by which libvirt says why a domain stopped.
struct domain_end {
    const char *reason; // in exit.json
    uint32_t of_state, of_event;
};
// `status` is the machine's exit status or the data of its "stopped" event, and may be NULL. A
// completed migration takes precedence over it.
const struct domain_end *domain_find_end(const struct libvirt_call *call, const char *machine,
                                         const json_t *status);
uint32_t domain_state_reason(const struct libvirt_call *call, const struct domain *domain);
// Returns the bytes of RAM that the balloon leaves to the guest.
uint64_t domain_current_memory(const struct domain *domain);
bool domain_has_autostart(const struct domain *domain);

// Returns the saved configuration if it is wanted and exists, or if the domain doesn't run.
struct domain_config *domain_select_config(const struct domain *domain, bool wants_saved);
// Returns how many vCPUs the domain can have with `described`, one of its two configurations.
unsigned domain_max_cpus(const struct domain *domain, const struct domain_config *described);
// Both replace `described`. `names` has the "targets" and "drives" that clients have chosen.
int domain_describe(struct domain_config *described, const struct machine_config *config,
                    const json_t *names, struct error *err);
int domain_config_copy(struct domain_config *described, const struct domain_config *from,
                       struct error *err);
// Whether vdb comes before vdc, and vdz before vdaa. Targets of different buses have no order.
bool domain_target_comes_before(const char *first, const char *second);
// Returns the disk with this target, or NULL. `described` may be NULL.
const struct disk_config *domain_find_target(const struct domain_config *described,
                                             const char *target);
// Finds a disk by its target or path. Returns NULL with a message.
const struct disk_config *domain_find_disk(struct libvirt_call *call,
                                           const struct domain_config *described, const char *name);
// Returns the NIC with this MAC address, or NULL. `described` may be NULL.
const struct net_config *domain_find_nic(const struct domain_config *described,
                                         const uint8_t mac[6]);
// Returns the name by which clients know a NIC, which may be in `buffer`.
const char *domain_nic_target(const struct net_config *nic, char buffer[DEVICE_ID_SIZE]);

// Returns a new object, which is empty if the machine has no labels.
json_t *domain_read_labels(const char *runtime_dir, const char *machine, const struct uuid *uuid);
// Saves domain->labels, with the names of the saved configuration `described`, which may be NULL. A
// running domain keeps its own names.
int domain_save_labels(struct libvirt_call *call, const struct domain *domain,
                       const struct domain_config *described);
// Adds a sentence to domain->labels, which `virsh dominfo` shows until the next definition.
void domain_add_message(const struct domain *domain, const char *text);
// Returns a new object with the "targets" and "drives" of a configuration.
json_t *domain_names_of(const struct domain_config *described);
// Gives these names to the disks of the process domain->id, in domain->labels. Takes ownership of
// `names`. They last as long as that process, whatever happens to the saved configuration.
void domain_name_run(const struct domain *domain, json_t *names);
// Call this before the label "vnc" changes, while the domain has a VNC port with these settings.
void domain_keep_vnc(const struct domain *domain, json_t *vnc);
// Returns the settings of the running domain's VNC port.
const json_t *domain_running_vnc(const struct domain *domain);
// Adds the targets in `names` to those of the saved configuration, for the disks that have none.
void domain_adopt_targets(json_t *labels, const json_t *names);
