#include "host/machines/run_record.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "host/machines/machine_client.h"
#include "vmm/config/device_edit.h"
#include "vmm/config/nic_changes.h"
#include "vmm/recorded_process.h"

// ---- the file ----

// Overwrites the record with a single write, without truncating the file: readers ignore trailing
// bytes. There is no fsync(), because a record needn't survive a reboot.
static int run_record_write(int fd, const json_t *record, struct error *err)
{
    auto_free char *text = json_dumps(record, JSON_COMPACT);
    // A full file system must not leave half a record.
    int r = text ? -posix_fallocate(fd, 0, (off_t)strlen(text)) : -ENOMEM;
    if (!r)
        r = file_range_write(fd, text, strlen(text), 0);
    return r ? error_set_errno(err, -r, "cannot write the machine's runtime record") : 0;
}

static uint64_t run_record_pid_namespace(void)
{
    struct stat st;
    return stat("/proc/self/ns/pid", &st) == 0 ? st.st_ino : 0;
}

int run_record_create(const struct runtime_dir *dir, const struct machine_config *config,
                      uint16_t ssh_port, struct error *err)
{
    char file[sizeof(RUNTIME_RUN_RECORD) + NAME_LIMIT];
    snprintf(file, sizeof(file), RUNTIME_RUN_RECORD "%s", config->name);
    auto_close int fd =
        openat(dir->fd, file, O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, RUNTIME_SHARED_FILE_MODE);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot create '%s/%s'", dir->path, file);
    json_auto_t *record = json_pack("{s:i, s:I, s:o, s:s, s:i}", "pid", (int)getpid(),
                                    "pid_namespace", (json_int_t)run_record_pid_namespace(),
                                    "description", machine_config_to_json(config), "cluster_name",
                                    config->network_name, "ssh_port", ssh_port);
    json_object_set_new(record, "birth", recorded_process_birth(getpid()));
    return run_record_write(fd, record, err);
}

const char *run_record_machine_path(struct control_client *machine,
                                    char path[LOCAL_SOCKET_PATH_LIMIT])
{
    struct sockaddr_un peer = {0};
    socklen_t length = sizeof(peer) - 1;
    if (getpeername(control_client_descriptor(machine), (struct sockaddr *)&peer, &length) != 0 ||
        peer.sun_family != AF_UNIX || peer.sun_path[0] != '/')
        return NULL;
    if (strcmp(basename(peer.sun_path), "control.sock") != 0)
        return NULL;
    *strrchr(peer.sun_path, '/') = 0;
    return strcpy(path, peer.sun_path);
}

// Returns the record, or NULL. The caller closes *fd, which holds the lock.
static json_t *run_record_open(struct control_client *machine, int lock, int *fd)
{
    char own[LOCAL_SOCKET_PATH_LIMIT], path[sizeof(own) + sizeof(RUNTIME_RUN_RECORD)];
    if (!run_record_machine_path(machine, own))
        return NULL;
    const char *name = basename(own);
    if (snprintf(path, sizeof(path), "%.*s" RUNTIME_RUN_RECORD "%s", (int)(name - own), own,
                 name) >= (int)sizeof(path))
        return NULL;
    *fd = open(path, O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (*fd < 0)
        return NULL;
    TEMP_FAILURE_RETRY(flock(*fd, lock));
    json_auto_t *record = json_file_read(*fd, JSON_DISABLE_EOF_CHECK, NULL);
    // A process may have failed to write its record, so the file may belong to an earlier process
    // with the same name. PIDs can only be compared within one PID namespace.
    bool is_current =
        json_field_number(record, "pid") == (uint64_t)control_client_peer_pid(machine) ||
        json_field_number(record, "pid_namespace") != run_record_pid_namespace();
    return is_current ? json_incref(record) : NULL;
}

json_t *run_record_read(struct control_client *machine)
{
    auto_close int fd = -1;
    json_auto_t *record = run_record_open(machine, LOCK_SH, &fd);
    return json_object_get(record, "description") ? json_incref(record) : NULL;
}

bool run_record_describe_running(const struct runtime_dir *dir, const char *name,
                                 struct machine_config *config)
{
    enum { CONNECT_MS = 2000 };
    struct control_client *client = NULL;
    struct error ignored = {0};
    const bool answers = machine_client_connect(dir, name, CONNECT_MS, &client, &ignored) == 0;
    json_auto_t *record = answers ? run_record_read(client) : NULL;
    json_auto_t *list = NULL;
    if (record)
        control_client_call(client, "device.list", NULL, NULL, 0, CONNECT_MS, &list, &ignored);
    control_client_close(client);
    if (!record || run_record_describe(record, config, &ignored) != 0)
        return false;
    // The record still has a disk that the guest has released while no command was waiting.
    const json_t *devices = json_object_get(list, "devices");
    for (unsigned i = config->disk_count; devices && i-- > 0;)
        if (!json_list_find(devices, "id", DISK_ID(config->disks[i].number)))
            machine_config_remove_disk(config, i);
    return true;
}

int run_record_describe(const json_t *record, struct machine_config *config, struct error *err)
{
    return machine_config_read(config, json_object_get(record, "description"), ORIGIN_HOST, err);
}

// ---- changes ----

// Each function applies a request to the configuration, and returns 0 or -errno with a message.
typedef int run_record_edit(struct machine_config *config, const json_t *request,
                            struct error *err);

static int run_record_edit_remove(struct machine_config *config, const json_t *request,
                                  struct error *err)
{
    const char *id = json_field_text(request, "id");
    return machine_config_has_device(config, id) ? machine_config_remove_device(config, id, err)
                                                 : 0;
}

static int run_record_edit_add(struct machine_config *config, const json_t *request,
                               struct error *err)
{
    static const char *const descriptors[] = {"file",  "base_file", "map_file", "epoch_file",
                                              "files", "mtu",       NULL};
    const json_t *disk = json_object_get(request, "disk");
    json_auto_t *device = json_deep_copy(disk ? disk : json_object_get(request, "net"));
    for (const char *const *key = descriptors; *key; key++)
        json_object_del(device, *key);
    if (!json_object_get(device, "id"))
        json_object_set(device, "id", json_object_get(request, "id"));
    run_record_edit_remove(config, device, err);
    if (disk)
        return machine_config_add_disk_json(config, device, ORIGIN_HOST, err);
    if (config->net_count && !machine_config_nic_count(config))
        machine_config_remove_net(config, 0);
    return machine_config_add_net_json(config, device, ORIGIN_HOST, err);
}

static int run_record_edit_device(struct machine_config *config, const json_t *request,
                                  struct error *err)
{
    return device_edit_apply_json(request, config, json_field_text(request, "id"), err);
}

static int run_record_edit_ports(struct machine_config *config, const json_t *request,
                                 struct error *err)
{
    struct net_config *net = machine_config_find_net_id(config, json_field_text(request, "id"));
    struct nic_rules ports = {0};
    const int r = nic_rules_from_json(&ports, request, err);
    if (!r && net)
        nic_rules_take_ports(&net->rules, &ports);
    return r;
}

static int run_record_edit_cpu_time(struct machine_config *config, const json_t *request,
                                    struct error *err)
{
    const json_t *changes = json_object_get(request, "cpu_time");
    return changes ? cpu_settings_from_json(&config->cpu_time, changes, err) : 0;
}

static run_record_edit *run_record_find_edit(const char *method)
{
    return strcmp(method, "device.add") == 0   ? run_record_edit_add
           : strcmp(method, "device.set") == 0 ? run_record_edit_device
           : strcmp(method, "cpu") == 0        ? run_record_edit_cpu_time
                                               : NULL;
}

// The request may be invalid even though the machine has accepted it.
static int run_record_apply(int fd, json_t *record, run_record_edit *edit, const json_t *request,
                            struct error *err)
{
    auto_config struct machine_config config = {0};
    if (run_record_describe(record, &config, err) || edit(&config, request, err))
        return -err->code;
    return json_object_set_new(record, "description", machine_config_to_json(&config))
               ? error_set(err, ENOMEM, "out of memory")
               : run_record_write(fd, record, err);
}

static int run_record_change(struct control_client *machine, run_record_edit *edit,
                             const json_t *request, struct error *err)
{
    auto_close int fd = -1;
    json_auto_t *record = run_record_open(machine, LOCK_EX, &fd);
    int r = json_object_get(record, "description")
                ? run_record_apply(fd, record, edit, request, err)
                : 0;
    return r ? error_prefix(err, "the change was applied but couldn't be recorded on this host (to "
                                 "fix this, run `ferry stop`, then `ferry start`)")
             : 0;
}

int run_record_call(struct control_client *machine, const char *method, json_t *params,
                    const int *fds, unsigned fd_count, int timeout_ms, json_t **result,
                    struct error *err)
{
    json_auto_t *request = json_copy(params);
    run_record_edit *edit = run_record_find_edit(method);
    int r = control_client_call(machine, method, params, fds, fd_count, timeout_ms, result, err);
    if (r || !edit)
        return r;
    if (edit == run_record_edit_add) // the machine may have chosen the device's number
        json_object_set(request, "id", json_object_get(*result, "id"));
    return run_record_change(machine, edit, request, err);
}

int run_record_remove_device(struct control_client *machine, const char *id, struct error *err)
{
    json_auto_t *request = json_pack("{s:s}", "id", id);
    return run_record_change(machine, run_record_edit_remove, request, err);
}

void run_record_note_size(struct control_client *machine, uint64_t cpus, uint64_t memory)
{
    auto_close int fd = -1;
    json_auto_t *record = run_record_open(machine, LOCK_EX, &fd);
    if (!record)
        return;
    if (cpus)
        json_field_set_number(record, "cpus", cpus);
    if (memory)
        json_field_set_number(record, "memory", memory);
    run_record_write(fd, record, &(struct error){0});
}

int run_record_set_ports(struct control_client *machine, const char *id,
                         const struct nic_rules *ports, struct error *err)
{
    json_auto_t *request = json_pack("{s:s}", "id", id);
    nic_rules_to_json(ports, request);
    return run_record_change(machine, run_record_edit_ports, request, err);
}
