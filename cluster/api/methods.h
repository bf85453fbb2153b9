// The methods of ferryd's API. One table has all that is known about them (method_table.h). It
// drives the parameter checks of the socket and of HTTPS, the permissions, the audit log, the HTTP
// routes, /openapi.json, the reference page, `ferry cluster api`, and the control proxy to
// machines.
//
// To add a method, add an entry to the table and write its function (api.h has what it needs).
#pragma once

#include "cluster/api/api.h"

enum api_type {
    API_STRING,
    API_INTEGER,
    API_NUMBER, // may have a fraction
    API_BOOLEAN,
    API_OBJECT,
    API_STRINGS,  // a list
    API_INTEGERS, // a list
    API_OBJECTS,  // a list
};

// A parameter, or a field of a result.
struct api_field {
    const char *name; // NULL ends a list of fields
    enum api_type type;
    const char *help;               // a phrase for the reference page
    bool optional;                  // may be left out
    bool nullable;                  // may be null
    int64_t min, max;               // range of a number or of a string's length; max 0: no limit
    bool is_size;                   // the number counts bytes
    bool is_setting;                // an optional boolean; omitting it keeps the current value
    const char *values;             // the allowed values of a string: "always|never"
    const struct api_field *fields; // of an object, or of the objects in a list; NULL: not listed
};

// Whether the field counts nanoseconds. Then its name ends with "_ns".
bool api_field_is_time(const struct api_field *field);

// What a client host may do with a method. Its certificate allows less than a member's.
enum api_client_rule {
    API_ALLOWED,
    API_OWN_HOST, // only if the parameter "host" is the client host itself
    API_MEMBERS_ONLY,
};

// Returns 0, or a negative errno and the message in call->err.
typedef int api_method(struct api_call *call);
// Fills in the transaction that makes the method's change, after the view was read. It may be
// called several times. Returns 0, or 1 if nothing is left to do, or a negative errno.
typedef int api_fill(struct api_call *call, struct change *change);
// Runs on the loop's thread and never blocks. It answers the request now or later.
typedef void api_wait(const struct api *api, struct control_request *request, const json_t *params);

struct api_method_entry {
    const char *name; // NULL ends the table
    // NULL if the method passes descriptors, and so is served by `more` of struct api, or if only
    // the machine's process implements it.
    api_method *call;
    api_fill *change;   // instead of `call`, for a single transaction
    api_method *read;   // reads the view for `change`; NULL: api_read()
    api_wait *wait;     // instead of `call`: waits without a thread; not for api_run()
    enum api_role role; // the role that the caller needs
    enum api_client_rule client_host; // what a client host may do
    bool slow;                        // it waits for programs or other hosts
    bool reads;                       // read-only, although viewers may not call it
    bool several_steps;               // its change isn't one transaction (audit.h)
    const char *for_tenants; // the fields that tenants see (tenant_view.h); NULL: no access
    // Another cluster may make this change as a viewer, if its tenant accepts machines from that
    // cluster.
    bool by_agreement;
    bool operation;          // the change continues after the method has returned
    const char *verb, *path; // HTTP route: "POST", "/v1/hosts/{host}/drain"; NULL: none
    const char *summary;     // a sentence for the reference page
    // The method of the machine's own process that does this (docs/reference/control.md). NULL:
    // none. The control proxy passes it on for callers on other hosts.
    const char *machine;
    bool reads_without_params; // the machine's method changes nothing if it has no parameters
    const char *here_only;     // a parameter that only callers on the machine's host may use
    bool is_frequent;          // called many times per command, so it isn't audited
    const struct api_field *params, *result; // NULL: none
};

extern const struct api_method_entry api_methods[];

// Returns NULL if there is none.
const struct api_method_entry *api_find_method(const char *name);
// Finds the entry of a method of machines' own processes. NULL: callers elsewhere can't use it.
const struct api_method_entry *api_find_machine_method(const char *name);
static inline bool api_method_changes(const struct api_method_entry *method)
{
    return (method->role != API_VIEWER || method->by_agreement) && !method->reads;
}
// Whether api_run() can call the method.
static inline bool api_method_is_here(const struct api_method_entry *method)
{
    return method->call || method->change;
}
// Whether clients can call the method on ferryd. The other entries are only proxied to machines.
static inline bool api_method_is_served(const struct api_method_entry *method)
{
    return method->path || !method->machine;
}
// Whether the caller's role and tenant allow the method at all.
static inline bool api_may_call(const struct api_caller *caller,
                                const struct api_method_entry *method)
{
    return method->role <= caller->role && (!caller->tenant[0] || method->for_tenants);
}
// Compares a path with a pattern, such as "/v1/machines/{name}/start". Returns the part that
// matches "{...}", which is never empty, or "" if the pattern has none. A pattern has at most one
// placeholder.
bool api_match_path(const char *pattern, const char *path, const char **part, size_t *length);
// Finds the method for an HTTP request, by its verb and decoded path, and adds the parameters in
// the path to `params`. Returns NULL if there is none. Then `*allowed` is "" if nothing is at that
// path, or the verbs that are possible there, formatted for the Allow header.
enum { API_ALLOWED_SIZE = 64 };
const struct api_method_entry *api_find_route(const char *verb, const char *path, json_t *params,
                                              char allowed[API_ALLOWED_SIZE]);
// Adds a parameter that came as text, in a query or a header. Fails if the method has no such
// parameter, or if the text doesn't suit its type.
int api_add_text(const struct api_method_entry *method, const char *name, const char *text,
                 json_t *params, struct error *err);
// Whether the method has the parameter `request`, which the table doesn't list.
bool api_takes_request(const struct api_method_entry *method);
// Checks the names, types and limits of all parameters. `params` may be NULL.
int api_check_params(const struct api_method_entry *method, const json_t *params,
                     struct error *err);
// Checks whether the caller may use the method on this host, and then the parameters.
int api_check_call(const struct api_caller *caller, const struct api_method_entry *method,
                   const json_t *params, struct error *err);

// Runs a method in the calling thread, which may have to wait for the store. Checks first whether
// the caller may do it, and the parameters (an object, or NULL). Returns 0 and the result, which
// the caller releases. Otherwise it returns a negative errno, and the error. No other thread may
// use `params` meanwhile.
int api_run(const struct api_caller *caller, const char *method, const json_t *params,
            json_t **result, struct error *err);

// Lets a caller start a stream of the machine with this name or UUID, such as a console. `method`
// is the stream's entry in the table, by which the caller's permissions, the tenant's budget and
// the audit log are handled as in api_run(). If the stream is allowed, this calls `open`, unless
// that is NULL, and returns its result, which may be a descriptor. Otherwise it returns a negative
// errno, and the error.
int api_run_stream(const struct api_caller *caller, const char *method, const char *machine,
                   api_method *open, struct error *err);

// Runs another method as a step of this call, without checks of the role and without an entry in
// the audit. Takes ownership of `params`. The caller releases *result, even after an error.
int api_step(struct api_call *call, const char *method, json_t *params, json_t **result);

// Describes the methods that HTTP offers as an OpenAPI 3.1 document. NULL if out of memory.
json_t *api_openapi(void);

// Describes a new machine from the image that the parameters of vm.create name. The caller releases
// *description.
int api_image_describe(struct api_call *call, json_t **config_json);

// Looks up an image's current version, in the format of a configuration's "image" field. The caller
// releases *version.
int api_image_find_version(struct api_call *call, const char *name, json_t **version);
// Fails if downloading a configuration's "image" (may be NULL) would bind a name of the cluster or
// of the catalog to different contents.
int api_image_check_version(struct api_call *call, const json_t *version);
// Reads the list of images that image.copies returns. The caller releases *images.
int api_image_read_copies(struct api_call *call, json_t **images);
struct machine_spec;
// If a configuration's CPU model is "common" or missing, replaces it by the best model that all
// hosts support.
int api_cpu_model_resolve(struct api_call *call, struct machine_spec *spec);
// Records in a configuration's "image" (may be NULL) which hosts have it, for placement.
void api_image_add_holders(struct api_call *call, json_t *image);

// Fails if the machine has snapshots that it wouldn't find with the configuration `next` (JSON
// text, or NULL). Only then does it ask the machine's host.
int api_snapshots_check_change(struct api_call *call, const struct machine_entry *entry,
                               const char *next);

// What an operation reads: one of these sets of files, or else the disk with this ID.
#define READS_BACKUP    "backup"
#define READS_DATA      "data"      // the writable disks with their bases, and the UEFI variables
#define READS_SNAPSHOTS "snapshots" // these are stored next to the first writable disk
// Returns a live host with the current files, or NULL with an error. The view needs all hosts.
const char *api_choose_reader(struct api_call *call, const struct machine_entry *entry,
                              const char *reads);
// Fails unless the machine's disks can be saved now: the machine must have run before, and must not
// be starting or migrating.
int api_snapshots_check_state(const struct machine_entry *entry, struct error *err);
// Returns what a worker on this host must know of the machine (cluster_snapshots_ask()), or NULL
// with an error.
json_t *api_snapshots_make_request(struct api_call *call, const struct machine_entry *entry,
                                   const char *reads);

// Adds a copy of the machine's record to the change, and returns it for editing. The change fails
// if the stored record is modified meanwhile.
struct machine_record *api_vm_edit(const struct machine_entry *entry, struct change *change);

// For api_change(): these read the view for the new machine call->changed, and add its records
// under the UUID call->operation.uuid.
api_method api_create_read_view;
api_fill api_create_fill;

// Fails with -EBUSY if another machine needs a template or a disk that the deletion would remove.
int api_disks_check_deletion(struct api_call *call, const struct machine_entry *entry,
                             bool deletes_disks);

// The parts of vm.migrate and vm.cancel_migration for another cluster, which `to` names.
// After api_outbound_begin(), the caller compares and writes the machine's record.
int api_outbound_begin(struct api_call *call, const struct machine_entry *entry, const char *to,
                       struct change *change);
int api_outbound_take_back(struct api_call *call, const struct machine_entry *entry,
                           struct change *change);
// Returns the port in a receiver's address, or NULL if it isn't one of `ports`, which are
// "FIRST-LAST", or "0" for any. A client host can forge the record that has the address.
const char *api_inbound_port(const char *address, const char *ports);
// Connects to the receiver that waits on this host for a machine with this ticket. Returns a socket
// that doesn't block, or -errno. It waits for the store.
int api_inbound_connect(const struct api *api, struct record_client *records, const char *uuid,
                        const char *ticket);

api_method api_cluster_storage, api_cluster_adopt_storage;
api_fill api_cluster_set, api_cluster_revoke_lease, api_cluster_drain, api_cluster_undrain;
api_fill api_cluster_stop, api_cluster_start;
api_fill api_cluster_tenant_set, api_cluster_tenant_remove;
api_fill api_vm_start, api_vm_stop, api_vm_delete;
api_method api_vm_start_read, api_vm_stop_read, api_vm_restart, api_vm_restore;
api_fill api_vm_migrate, api_vm_cancel_migration;
api_fill api_inbound_withdraw;
api_method api_inbound_offer, api_inbound_show, api_inbound_commit;
api_method api_cluster_init, api_cluster_join, api_cluster_restore, api_cluster_release;
api_method api_cluster_status, api_cluster_hosts, api_cluster_balance;
api_method api_cluster_remove, api_cluster_leave, api_cluster_voter, api_cluster_declare_dead;
api_method api_cluster_token, api_cluster_clients, api_cluster_client_certificate;
api_method api_cluster_client_revoke, api_cluster_tenants, api_cluster_backup;
api_method api_vm_list, api_vm_show, api_vm_explain, api_vm_check_restart, api_vm_events;
api_method api_vm_create, api_vm_set, api_vm_rules, api_vm_declare_dead;
api_method api_image_list, api_image_copies, api_image_spread, api_image_import, api_image_remove,
    api_image_peers;
api_method api_operation_list, api_operation_show, api_operation_cancel;
api_method api_disk_list, api_disk_remove, api_disk_prune, api_disk_outdate, api_disk_probe;
api_method api_vm_snapshot_verify, api_vm_disk_locate;
api_fill api_network_create, api_network_remove;
api_method api_network_list, api_network_show, api_network_check, api_network_probe, api_vm_ports;
enum { API_NETWORK_CHECK_SECONDS = 45 }; // network.check asks no further host after this time
api_method api_usage_show;
api_method api_cluster_tokens, api_cluster_token_create, api_cluster_token_revoke;
api_method api_host_stats, api_vm_stats, api_vm_why, api_vm_log, api_vm_migration;
api_method api_replica_list, api_vm_replica;
// Returns a new object with the live numbers of a replica that this host sends, or NULL.
json_t *api_replica_progress(const char *runtime_dir, const char *uuid);
api_method api_host_history, api_vm_history;
api_wait api_event_wait;
enum { API_EVENT_WAIT_MS = 2000 }; // event.wait answers after this time at the latest
enum { API_DEVICE_SECONDS = 60 };  // how long a method waits for a hotplug or unplug
api_method api_vm_device_add, api_vm_device_remove, api_vm_device_set, api_vm_device_resize;
api_method api_vm_cpu, api_vm_addresses;
api_method api_vm_snapshot_list, api_vm_snapshot_create, api_vm_snapshot_remove;
// Calls the machine's own method with the same parameters.
api_method api_vm_forward;
api_method api_vm_clone, api_vm_template, api_vm_prune_templates;
api_method api_backup_repositories, api_backup_repository_add, api_backup_repository_check,
    api_backup_secrets;
api_fill api_backup_repository_remove, api_backup_schedule_set, api_backup_schedule_remove;
api_method api_backup_schedules, api_backup_job, api_backup_ages, api_backup_list;
api_method api_backup_restore, api_vm_backup_create, api_vm_backup_status, api_backup_damage;
api_method api_cluster_audit, api_audit_write;
