// The run record says what this host has given to a running machine: the configuration with which
// the process has started, and each later change. It is a file beside the machine's runtime
// directory, where the sandboxed process can't reach it. So no command has to ask a machine for its
// paths, ports or limits (docs/internals/gate.md).
//
//   {"pid": N, "pid_namespace": N, "birth": "...", "description": {...},
//    "cluster_name": "web", "ssh_port": N}
//
// The last two members are for machines of a cluster. A control connection identifies its machine's
// record, because the kernel knows the path and the process of the socket. A connection through
// ferryd has no record.
#pragma once

#include "base/control/control_client.h"
#include "base/control/local_socket.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

// Writes the record of the calling process, before its sandbox. `ssh_port` is that of
// login_add_own_port(), or 0. Returns 0 or -errno with a message.
int run_record_create(const struct runtime_dir *dir, const struct machine_config *config,
                      uint16_t ssh_port, struct error *err);
// Writes the machine's directory, DIR/NAME, to `path` and returns `path`. Returns NULL for a
// connection through ferryd.
const char *run_record_machine_path(struct control_client *machine,
                                    char path[LOCAL_SOCKET_PATH_LIMIT]);
// Returns the record as a new object, or NULL if there is none.
json_t *run_record_read(struct control_client *machine);
// Replaces `config`, which may be zeroed, by a record's configuration. Returns 0 or -errno with a
// message.
int run_record_describe(const json_t *record, struct machine_config *config, struct error *err);
// The same for a machine of this host, by its name, without the disks that its guest has released.
// Returns false if it doesn't answer, or has no record.
bool run_record_describe_running(const struct runtime_dir *dir, const char *name,
                                 struct machine_config *config);

// Like control_client_call(). If the machine accepts a request that adds a device, or changes
// limits, a link or CPU time, the request goes into the record. `result` must not be NULL.
int run_record_call(struct control_client *machine, const char *method, json_t *params,
                    const int *fds, unsigned fd_count, int timeout_ms, json_t **result,
                    struct error *err);
// Records that the machine no longer has a device. Returns 0 or -errno with a message.
int run_record_remove_device(struct control_client *machine, const char *id, struct error *err);
// Records the size that the machine was resized to (0: unchanged) as "cpus" and "memory". Only an
// automatic restart uses them, so a failure is ignored.
void run_record_note_size(struct control_client *machine, uint64_t cpus, uint64_t memory);
// Records a NIC's new open ports. Returns 0 or -errno with a message.
int run_record_set_ports(struct control_client *machine, const char *id,
                         const struct nic_rules *ports, struct error *err);
