// ferryd's API for clients: JSON lines over a Unix socket, or over TLS (remote.h).
// docs/reference/cluster.md has the methods. The server code is shared with the machines' control
// sockets.
//
// methods.h has the table of all methods, and runs them for the socket and for HTTPS. Each request
// on the socket runs on a thread of libuv's pool, with its own connection to the store, so a
// request that has to wait doesn't block the loop.
#pragma once

#include <jansson.h>
#include <uv.h>

#include "base/control/control_server.h"
#include "base/control/local_socket.h"
#include "base/tls/tls.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/record_client.h"
#include "cluster/records/usage.h"
#include "cluster/store/net/connection.h"

enum {
    API_CALLER_NAME_SIZE = TLS_NAME_SIZE + 32,
    // Requests may wait for the store or for a machine, so each kind has a queue with its own
    // threads: slow queries and slow changes, both local and remote, and quick remote requests.
    API_QUEUES = 5,
    API_QUEUE_THREADS = 4,
    // Another share of libuv's threads is for quick local requests and for the cluster itself, for
    // example to connect its members.
    API_THREADS = (API_QUEUES + 1) * API_QUEUE_THREADS,
};

// The warning for a host that listens on loopback without certificates.
#define API_UNPROTECTED                                                                            \
    "this cluster was created without certificates, so any user on this host can modify it. To "   \
    "enable certificates, back it up (`ferry cluster backup`) and restore it into an empty data "  \
    "directory (`ferry cluster restore`)"

// What a caller may do. Each role includes those before it.
enum api_role {
    API_VIEWER,   // read
    API_OPERATOR, // change machines and hosts, but not who has access
    API_ADMIN,    // also grant and revoke access over the network
    API_LOCAL,    // everything, for users of this host
};

// Who calls a method. It has no pointers to strings, so that a thread can keep a copy.
struct api;
struct host_lease;
struct api_caller {
    const struct api *api;
    enum api_role role;
    char name[API_CALLER_NAME_SIZE];            // "client 'alice'"; "" is a user of this host
    char peer_address[CONNECTION_ADDRESS_TEXT]; // the caller's network address, or ""
    char tenant[NAME_LIMIT + 1]; // the caller only sees this tenant's machines; "": all
    bool is_host;                // the caller has the certificate of a host of this cluster
    bool is_client_host;         // and that host isn't a member of the store
};

struct api {
    // Set before the start, and constant afterwards.
    const char *host;
    const struct runtime_dir *dir; // the runtime directory of this host's machines
    const char *data;              // ferryd's data directory
    const char *address;           // this host's address for remote clients
    const char *migration_ports;   // "FIRST-LAST", or "0" for any
    struct record_client records;  // addresses and certificates for api_call.records
    struct shared_view *shared;
    struct placement_cache *placement; // the placement of the shared view
    uint64_t election_max_ns;
    uint64_t started_at;                // CLOCK_BOOTTIME
    uint64_t drain_at_shutdown_ns;      // see `ferry cluster shutdown`
    bool client_host;                   // this host has no member of the store
    bool admins_add_hosts;              // an admin's token may make tokens with which hosts join
    bool unprotected;                   // ferryd listens on loopback without certificates
    const struct control_service *more; // further methods for the Unix socket, or NULL
    struct sampler *sampler;            // live statistics of this host and its machines
    // The host lease; NULL until this host takes part in the cluster.
    struct host_lease *_Atomic lease;
    uv_loop_t *loop;
    char socket[LOCAL_SOCKET_PATH_LIMIT]; // path of the API's own socket
    struct api_caller here;
    struct control_service service;
    struct control_server *server;
    struct api_jobs *jobs;
    struct token_cache *tokens;                      // (tokens.h)
    struct audit *audit;                             // (audit.h)
    struct tenant_budgets *budgets;                  // (tenant_budget.h)
    struct slow_result *surveys, *schedule_verdicts; // (slow_result.h)
};

// Returns the identity and permissions of a valid certificate's owner. The peer address isn't set.
struct api_caller api_caller_of(const struct api *api, const struct tls_subject *subject);
// Fills in the service for a caller, which must outlive the service.
void api_service(struct api_caller *caller, struct control_service *service);

// Listens on the Unix socket `path`. Returns 0, or a negative errno and the message in `err`.
int api_start(struct api *api, uv_loop_t *loop, const char *path, struct error *err);
// Accepts no further requests.
void api_stop(struct api *api);
// Whether ferryd is exiting. Methods that wait for long must return then.
bool api_is_stopping(const struct api *api);
// Waits until no method is still running for the socket. Don't call this on the loop's thread.
void api_await_end(const struct api *api);
// Frees the API, after the loop has finished.
void api_free(struct api *api);

// ---- for the methods ----

enum { AUDIT_ID_SIZE = 22 };

// One call of a method.
struct api_call {
    const struct api *api;
    const struct api_caller *caller;
    const struct api_method_entry *method;
    const json_t *params;
    struct record_client records;
    struct record_view view;
    bool shares;                 // the view belongs to api->shared, and must not be changed
    char found[UUID_TEXT_SIZE];  // UUID of the machine that api_read_machine() found, or ""
    bool holds_cache;            // the call holds the lock of api->placement
    struct placement *placement; // built for an unshared view; or NULL
    // How api_change() reads the view. NULL: api_read().
    int (*read)(struct api_call *call);
    const char *removed;            // the host that api_remove_host() removes
    bool leaves;                    // this host is removing itself
    struct restart_plan *restart;   // what vm.restart or vm.restore has tried
    struct api_resize *resize;      // what vm.set applies to the running machine, or NULL
    struct machine_record *changed; // owns the strings of vm.set's change
    struct usage_report disk_usage; // for a stopped machine whose disks the call changes
    char disks[DISK_SIZES_SIZE];
    const struct usage_report *usage;  // points to `disk_usage`, or NULL
    char *text;                        // a string that the change points to; freed with the call
    char *addresses;                   // a machine's addresses in the change; freed with the call
    char id[RECORD_NAME_SIZE];         // the operation's ID, or ""
    struct operation_record operation; // the operation's record; owns its strings
    bool recorded;                     // the operation is in the store
    struct audit_record audit;         // (audit.h)
    char audit_id[AUDIT_ID_SIZE];      // the audit entry's ID; "": the call isn't audited
    bool audit_written;
    json_t *result; // set by the method
    struct error err;
};

void api_call_open(struct api_call *call, const struct api *api, uint64_t timeout_ns);
void api_call_close(struct api_call *call);

// Reads the parameters of `cluster.init`, and checks whether they are consistent.
int api_take_settings(const json_t *params, uint64_t election_max_ns,
                      struct settings_record *settings, struct error *err);
// Returns a string parameter, or NULL if it is missing. method_table.h lists each method's
// parameters.
const char *api_text(const struct api_call *call, const char *name);
// Returns an integer parameter, or `fallback` if it is missing.
uint64_t api_number(const struct api_call *call, const char *name, uint64_t fallback);
// Sends a request to the store whose answer is JSON. Returns NULL on an error.
json_t *api_store_json(struct api_call *call, enum protocol_request kind);
// Reads the status of this host's own member, which also answers without a leader. NULL on an
// error.
json_t *api_store_status(struct api_call *call);
// Whether the leader is in contact with `member`, an entry of the store's list "members".
bool api_member_is_alive(const json_t *member);
bool api_member_votes(const json_t *member);

// What the machines on a host need together.
struct host_sums {
    uint64_t machines, cpus, memory;
    uint64_t reserved; // memory for machines that migrate to it
};
// Returns the sums of all hosts, in the order of the view, in newly allocated memory.
struct host_sums *api_host_sums(const struct record_view *view);
// Fails if the voters that are up wouldn't be a majority without the host `name`.
int api_check_removal(struct api_call *call, const json_t *members, const char *name);
// Fails if the host has the only copy of a machine's disks, unless the host was declared dead.
int api_check_disks(struct api_call *call, const struct host_entry *host);
// Checks that this host can leave its cluster, and adds a comparison to *change. Returns 0, or
// -EBUSY with a message.
int api_leave_check(struct api_call *call, struct change *change);
// Removes the records of a host that is fenced or leaves, and has no machines.
int api_remove_host(struct api_call *call, const char *name);
// Whether the caller may see objects of this tenant. "" stands for objects without a tenant.
bool api_sees(const struct api_call *call, const char *tenant);
// Returns the tenant that will own a new object: the caller's tenant, or the parameter "tenant" if
// the caller has none. Returns "" for no tenant, and NULL on an error.
const char *api_choose_tenant(struct api_call *call);
// Fails if there is no such tenant. call->view must have the tenants' records.
int api_check_tenant(struct api_call *call, const char *tenant);
// Writes the full name of a machine (record_name_of()). "web" is the caller's own machine, and
// "acme/web" that of a tenant.
void api_full_name(const struct api_call *call, const char *name, char out[RECORD_NAME_SIZE]);
// Fails unless the caller is a host of the cluster, or a user of this host.
int api_check_caller_is_host(struct api_call *call);
// Fails if a host in call->view has an older `format` (records.h), and isn't declared dead.
// `feature` is for the message, such as "backups".
int api_check_format(struct api_call *call, uint32_t format, const char *feature);
// If `r` is an error, marks call->err as the caller's to fix, so that tenants see its message. The
// message must not reveal anything about hosts or other tenants. Returns `r`.
int api_blame_caller(struct api_call *call, int r);
#define api_refuse(call, ...) api_blame_caller(call, error_set(&(call)->err, __VA_ARGS__))
// Fails the call with "there is no host".
int api_refuse_host(struct api_call *call, const char *name);
// Finds a machine that the caller sees by its name or UUID. Returns NULL if there is none.
const struct machine_entry *api_search_machine(const struct api_call *call, const char *name);
// Finds the machine of the parameter `name` (a name or UUID) in call->view. Returns NULL on an
// error.
const struct machine_entry *api_find_machine(struct api_call *call);
// Fails if the parameter `revision` is given and differs from the revision of the machine's record.
// api_change() also checks this.
int api_check_revision(struct api_call *call, const struct machine_entry *entry);
// Returns the trust level for paths that the caller adds (path_policy.h).
enum trust_level api_trust_level(const struct api_call *call);
// Fails if the machine's configurations, placement rules or path access policy are too long for the
// store, or give the guest access that only an administrator can grant.
int api_check_texts(struct api_call *call, const struct machine_record *machine);
// Calls quota_reserve() with call->view and call->err. call->view must have all machines of the
// tenant.
int api_reserve(struct api_call *call, const char *uuid, const struct machine_record *after,
                struct change *change);
// Reads all records into call->view. Read-only methods that aren't `slow` get the shared view
// instead of a copy, and must not modify it. Fails if the cluster isn't initialized.
int api_read(struct api_call *call);
// Like api_read(), but if the view is copied, other tenants' machines are left out.
int api_read_machines_of(struct api_call *call, const char *tenant);
// Like api_read(), for a method that needs no machines.
int api_read_hosts(struct api_call *call);
// Reads only the machine of the parameter `name`, and the hosts that its records name.
int api_read_machine(struct api_call *call);
// Like api_read_machine(), plus all machines of its tenant, because api_reserve() needs them.
int api_read_tenant(struct api_call *call);
// Like api_read_machine(), plus all hosts.
int api_read_machine_and_hosts(struct api_call *call);
// Saves call->view in `own`, and replaces it by a view of all records, the shared one if possible.
// The caller must not modify that view or wait for anything. It must call api_all_end(), even after
// an error.
int api_all_begin(struct api_call *call, struct record_view *own);
void api_all_end(struct api_call *call, const struct record_view *own);
// Returns the placement of call->view, which must have all records; or NULL if out of memory. If
// `tried` isn't NULL, it replaces the machine with its UUID. The placement is valid until the next
// call of this function, or the next read.
struct placement *api_placement(struct api_call *call, const struct machine_entry *tried);
// Like api_placement(), but the caller owns the result, and may change it and take its time. If
// call->view is the shared view, it is released, and is empty afterwards.
struct placement *api_take_placement(struct api_call *call, const struct machine_entry *tried);
// Adds one more record to the view of api_read_machine(), or to an empty one. Returns 1, 0 if the
// store doesn't have it, or an error.
int api_read_record(struct api_call *call, enum record_kind kind, const char *name);
// Commits a change, and tries again until its outcome is known. Each time it reads call->view and
// calls `fill`, which returns 0, or 1 if nothing is left to do, or an error. It also checks the
// rules about records (record_rules.h), and records the operation.
int api_change(struct api_call *call, int (*fill)(struct api_call *call, struct change *change));

// Changes the CPU time in a machine's record by the parameter `cpu_time`.
int api_set_cpu_time(struct api_call *call);

// ---- operations, for api_run() and api_change() ----

// Chooses the operation's ID: the request's ID, or a new ID if the method is long-running.
int api_operation_begin(struct api_call *call);
// Looks for an operation record with this call's ID, written by an earlier call or by an attempt
// whose outcome was unknown. Returns 1 with the result of that call, 0 if there is none, or an
// error.
int api_operation_find(struct api_call *call);
// Stores in call->operation which machine the operation is about.
void api_operation_note(struct api_call *call, const struct machine_entry *entry);
// Adds the operation's record to the change.
int api_operation_add(struct api_call *call, struct change *change);
// Called after the change is committed. Adds the operation's ID to the result.
void api_operation_end(struct api_call *call);
// Replaces a finished operation's stored outcome with call->result and call->err. If that fails, a
// retry still receives the earlier outcome.
void api_operation_update(struct api_call *call);
// Records the operation of a method that doesn't use api_change().
int api_operation_record(struct api_call *call);
