#include "programs/ferry-machine/ssh_receiver.h"

#include <fcntl.h>
#include <jansson.h>
#include <malloc.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/net/stream_tunnel.h"
#include "base/options.h"
#include "base/process/run_program.h"
#include "host/machines/host_path.h"
#include "host/machines/incoming_check.h"
#include "host/machines/peer_request.h"
#include "host/snapshots/snapshots.h"
#include "migrate/channel.h"

enum { REQUEST_LIMIT = 1 << 20 };
enum { ANSWER_VERSION = 2 }; // version 2 added nested virtualization

static void ssh_receiver_wipe(void *memory)
{
    if (memory)
        explicit_bzero(memory, malloc_usable_size(memory));
    free(memory);
}

// The request is the first line. It contains a private key, and the JSON parser frees its own copy
// of that key.
static json_t *ssh_receiver_read_request(struct error *err)
{
    auto_free char *line = malloc(REQUEST_LIMIT);
    json_t *request = NULL;
    size_t length = 0;
    json_set_alloc_funcs(malloc, ssh_receiver_wipe);
    while (line && length < REQUEST_LIMIT) {
        ssize_t n = read(STDIN_FILENO, line + length, REQUEST_LIMIT - length);
        if (n <= 0)
            break;
        length += (size_t)n;
        if (line[length - 1] == '\n') {
            request = json_loadb(line, length, 0, NULL);
            break;
        }
    }
    if (line)
        explicit_bzero(line, length);
    if (!request)
        error_set(err, EPROTO,
                  "--stdio is reserved for `ferry migrate`, which supplies the certificates");
    return request;
}

// Storage for the option values that `receiver` points to, as if the user had given them.
struct ssh_receiver_options {
    char endpoint[96], paths[3][32];
    int fds[3];
    char new_disks[PATH_MAX];
    bool direct;                 // other hosts may reach the address
    struct peer_request configs; // also those of a user who has logged in
};

static void ssh_receiver_free_options(struct ssh_receiver_options *o)
{
    peer_request_free(&o->configs);
}

// Stores a string from the request in a file.
static int ssh_receiver_take_file(struct ssh_receiver_options *o, unsigned index,
                                  const json_t *request, const char *name, struct error *err)
{
    const char *text = json_string_value(json_object_get(request, name));
    int fd = o->fds[index] = text ? memfd_create(name, MFD_CLOEXEC) : -1;
    if (!text)
        return error_set(err, EPROTO, "the source didn't send \"%s\"", name);
    if (fd < 0 || write(fd, text, strlen(text)) != (ssize_t)strlen(text))
        return error_set_errno(err, errno, "cannot set up TLS");
    snprintf(o->paths[index], sizeof(o->paths[index]), "/proc/self/fd/%d", fd);
    return 0;
}

// Finds the address at which the source has reached this host: sshd puts it into SSH_CONNECTION as
// the third word. Returns false if there is none. In that case the source must connect through ssh.
static bool ssh_receiver_find_address(char *endpoint, size_t size)
{
    struct channel_address address;
    char host[64];
    const char *connection = getenv("SSH_CONNECTION");
    if (connection && sscanf(connection, "%*s %*s %63s", host) == 1) {
        snprintf(endpoint, size, strchr(host, ':') ? "tls://[%s]:0" : "tls://%s:0", host);
        if (channel_address_parse_numeric(endpoint, &address, NULL) == 0)
            return true;
    }
    snprintf(endpoint, size, "tls://127.0.0.1:0");
    return false;
}

// The user has logged in, so the machine may use all that the request names.
static int ssh_receiver_trust_request(struct receiver *receiver, struct ssh_receiver_options *o,
                                      const json_t *request, struct error *err)
{
    const json_t *config_json = json_object_get(request, "description");
    const json_t *next_start = json_object_get(request, "next_start");
    const json_t *devices = json_object_get(request, "devices");
    const char *directory = json_field_text(request, "new_disks");
    struct machine_config *granted = &receiver->request.grants->devices;
    if (*directory && host_path_resolve(directory, NULL, o->new_disks, err) != 0)
        return -err->code;
    if (*directory) // the plan reports a directory that is missing
        receiver->new_disks = o->new_disks;
    if ((config_json && machine_config_read(&o->configs.requested, config_json, ORIGIN_SSH, err)) ||
        (next_start && machine_config_read(&o->configs.next_start, next_start, ORIGIN_SSH, err)))
        return error_prefix(err, "invalid configuration from `ferry migrate`");
    if (devices && machine_config_from_json(granted, devices, ORIGIN_SSH, err) != 0)
        return error_prefix(err, "invalid device list from `ferry migrate`");
    // The offer names files in the same words, so these configurations keep their text.
    int r = host_path_record_machine(&o->configs.requested, NULL, err);
    if (!r)
        r = incoming_keep_ports(granted, &o->configs.requested, err);
    if (!r)
        r = host_path_record_machine(&o->configs.next_start, NULL, err);
    return r ? r : host_path_resolve_machine(granted, NULL, err);
}

static int ssh_receiver_apply_request(struct receiver *receiver, struct ssh_receiver_options *o,
                                      const json_t *request, struct error *err)
{
    const json_t *config_json = json_object_get(request, "description");
    const json_t *next_start = json_object_get(request, "next_start");
    struct start_request *start = &receiver->request;
    receiver->image_name = json_field_text(request, "image_name");
    receiver->login = json_object_get(request, "login");
    receiver->removed_snapshots = json_object_get(request, "removed_snapshots");
    receiver->has_migrate_options = json_object_get(request, "devices") != NULL;
    start->never_started = json_field_flag(request, "never_started");
    start->origin = receiver->is_for_peer ? ORIGIN_PEER : ORIGIN_SSH;
    start->requested = config_json ? &o->configs.requested : NULL;
    start->next_start = config_json && next_start ? &o->configs.next_start : NULL;
    return config_origin_is_trusted(start->origin)
               ? ssh_receiver_trust_request(receiver, o, request, err)
               : peer_request_admit(&o->configs, config_json, next_start, start->runtime_dir,
                                    start->name, &start->grants->devices, err);
}

static int ssh_receiver_listen(struct receiver *receiver, struct ssh_receiver_options *o,
                               json_t *request, struct error *err)
{
    static const char *const names[] = {"certificate", "key", "ca"};
    o->direct = receiver->listen || ssh_receiver_find_address(o->endpoint, sizeof(o->endpoint));
    int r = ssh_receiver_apply_request(receiver, o, request, err);
    for (unsigned i = 0; i < 3 && !r; i++)
        r = ssh_receiver_take_file(o, i, request, names[i], err);
    if (!receiver->listen)
        receiver->listen = o->endpoint;
    receiver->tls_certificate = o->paths[0];
    receiver->tls_key = o->paths[1];
    receiver->tls_ca = o->paths[2];
    int status = r ? STATUS_FAILED : receiver_open(receiver, err);
    if (!receiver->is_for_peer) {
        struct incoming_files *files = &receiver->request.incoming_files;
        files->removed_disks = json_field_number(request, "removed_disks");
        files->image = json_string_value(json_object_get(request, "image"));
    }
    receiver->listen = receiver->tls_certificate = receiver->tls_key = receiver->tls_ca = NULL;
    // The machine's process must not have the key.
    json_object_del(request, "key");
    for (int i = 0; i < 3; i++)
        descriptor_close(&o->fds[i]);
    return status;
}

// The answer starts a new line, because the login may have printed something without a line feed.
static int ssh_receiver_answer(struct receiver *receiver, const json_t *request,
                               const struct ssh_receiver_options *o)
{
    const json_t *preview = json_object_get(request, "preview");
    json_t *plan = preview && receiver->request.requested
                       ? incoming_check_preview(&receiver->request,
                                                json_object_get(request, "description"), preview)
                       : NULL;
    const char *copy = json_field_text(plan, "old_copy");
    if (*copy && !receiver->is_for_peer)
        json_object_set_new(plan, "snapshots",
                            snapshot_list(SNAPSHOTS_OF(receiver->request.runtime_dir, copy), NULL));
    if (*o->configs.dropped)
        json_array_append_new(
            json_object_get(plan, "notes"),
            json_sprintf(
                "these settings aren't migrated because the source isn't allowed to set them: %s",
                o->configs.dropped));
    char address[sizeof(receiver->params.listen.text)];
    channel_address_format(&receiver->params.listen, address, sizeof(address));
    json_auto_t *answer =
        json_pack("{s:s, s:b, s:i, s:o*, s:b}", "to", address, "direct", o->direct, "version",
                  ANSWER_VERSION, "plan", plan, "takes_commands", true);
    auto_free char *text = json_dumps(answer, 0);
    json_auto_t *line = text ? json_sprintf("\n%s\n", text) : NULL;
    return line
               ? file_stream_write(STDOUT_FILENO, json_string_value(line), json_string_length(line))
               : -ENOMEM;
}

static int ssh_receiver_serve_login(struct receiver *receiver, const json_t *request,
                                    const struct ssh_receiver_options *o, struct error *err)
{
    const struct channel_address *own = &receiver->params.listen;
    signal(SIGPIPE, SIG_IGN);
    int r = ssh_receiver_answer(receiver, request, o);
    if (!r)
        r = stream_tunnel_connect(STDIN_FILENO, STDOUT_FILENO,
                                  (const struct sockaddr *)&own->address, own->length);
    return r ? error_set_errno(err, -r, "cannot communicate with `ferry migrate`") : 0;
}

int receive_by_ssh(struct receiver *receiver, struct error *err)
{
    __attribute__((cleanup(ssh_receiver_free_options))) struct ssh_receiver_options options = {
        .fds = {-1, -1, -1}};
    int waits[2];
    json_t *request = ssh_receiver_read_request(err);
    int status = request ? ssh_receiver_listen(receiver, &options, request, err) : STATUS_FAILED;
    if (status != STATUS_OK)
        return status;
    if (pipe2(waits, O_CLOEXEC) != 0) {
        error_set_errno(err, errno, "cannot create a pipe");
        return STATUS_FAILED;
    }
    pid_t child = program_fork_detached();
    if (child < 0)
        return STATUS_FAILED;
    if (child == 0) {
        close(waits[1]);
        json_object_del(request, "preview");
        receiver->params.stop_fd = waits[0];
        return receiver_run(receiver, err);
    }
    close(receiver->listen_fd);
    int r = ssh_receiver_serve_login(receiver, request, &options, err);
    close(waits[1]);
    if (receiver->request.offline)
        waitpid(child, NULL, 0); // the source waits for this
    return r ? STATUS_FAILED : STATUS_OK;
}
