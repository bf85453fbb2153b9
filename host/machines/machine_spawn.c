#include "host/machines/machine_spawn.h"

#include <fcntl.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_program.h"
#include "host/machines/machine_scope.h"

enum { COMMAND_LINE_LIMIT = 8 << 20 };
enum { OWN_ARGUMENTS = 3 }; // the program, MACHINE_REQUEST_OPTION and its value

const char *const sandbox_choice_names[] = {"on", "off", NULL};

// ---- the request ----

// A request under construction. It isn't sent after an error, because a missing member would change
// its meaning.
struct spawn_document {
    json_t *object;
    int failure; // the exit status to return after an error
    bool by_ssh; // started over SSH: the session ends as soon as the machine has arrived
    struct error err;
};

// Sets `key` in `object`, which is the document or a part of it. Takes ownership of `value`.
static void spawn_set(struct spawn_document *d, json_t *object, const char *key, json_t *value)
{
    if (json_object_set_new(object, key, value) != 0 && !d->err.code)
        error_set(&d->err, ENOMEM, "out of memory");
}

// JSON strings must be UTF-8. `text` may be NULL.
static void spawn_check_text(struct spawn_document *d, const char *text)
{
    json_auto_t *value = json_string(text ? text : "");
    if (!value && !d->err.code)
        error_set(&d->err, EINVAL, "'%s' isn't valid UTF-8", text ? text : "");
}

static void spawn_set_text(struct spawn_document *d, json_t *object, const char *key,
                           const char *text)
{
    spawn_check_text(d, text);
    if (text)
        spawn_set(d, object, key, json_string(text));
}

static void spawn_set_texts(struct spawn_document *d, json_t *object, const char *key,
                            const char *const *texts, unsigned count)
{
    json_t *list = json_array();
    for (unsigned i = 0; i < count; i++) {
        spawn_check_text(d, texts[i]);
        json_array_append_new(list, json_string(texts[i]));
    }
    spawn_set(d, object, key, list);
}

static void spawn_set_config(struct spawn_document *d, const struct machine_config *config)
{
    if (!d->err.code)
        spawn_set(d, d->object, "description", machine_config_to_request(config, &d->err));
}

static void spawn_set_grants(struct spawn_document *d, const struct grants *grants)
{
    json_t *object = json_object();
    spawn_set_config(d, &grants->devices);
    spawn_set_text(d, object, "config", grants->config);
    spawn_set_texts(d, object, "directories", grants->directories, grants->directory_count);
    spawn_set_texts(d, object, "nets", grants->nets, grants->net_count);
    spawn_set(d, d->object, "grants", object);
}

static void spawn_set_lease(struct spawn_document *d, const struct machine_lease_params *lease)
{
    char uuid[UUID_TEXT_SIZE];
    bool unbounded = lease->deadline_ns == LEASE_UNBOUNDED;
    json_t *object = json_from_fields((struct json_field[]){
        {"uuid", json_string(uuid_format(&lease->uuid, uuid))},
        {"name", json_string(lease->name)},
        {"host", json_string(lease->host)},
        {"epoch", json_integer((json_int_t)lease->epoch)},
        {"deadline_ns", json_integer(unbounded ? 0 : (json_int_t)lease->deadline_ns)},
        {"unbounded", json_boolean(unbounded)},
        {"begin_until_ns", json_integer((json_int_t)lease->begin_until_ns)},
        {"new_disks", json_integer(lease->new_disks)},
        {0}});
    spawn_set_text(d, object, "boot_id", lease->boot_id);
    spawn_set_text(d, object, "trace", lease->trace);
    spawn_set(d, d->object, "lease", object);
}

static struct spawn_document spawn_begin(const struct start_request *request)
{
    struct spawn_document d = {.failure = STATUS_FAILED};
    d.object =
        json_from_fields((struct json_field[]){{"foreground", json_boolean(request->foreground)},
                                               {"load_whole", json_boolean(request->load_whole)},
                                               {"keep_clock", json_boolean(request->keep_clock)},
                                               {"is_clone", json_boolean(request->is_clone)},
                                               {"force", json_boolean(request->force)},
                                               {"save", json_boolean(request->save)},
                                               {"again", json_boolean(request->again)},
                                               {"paused", json_boolean(request->paused)},
                                               {"offline", json_boolean(request->offline)},
                                               {"sandbox_off", json_boolean(request->sandbox_off)},
                                               {0}});
    json_object_set_new(d.object, "timeout_ns", json_integer((json_int_t)request->timeout_ns));
    json_object_set_new(d.object, "awaits_client", json_boolean(request->awaits_client));
    json_object_set_new(d.object, "no_command", json_boolean(request->no_command));
    spawn_set_text(&d, d.object, "runtime_dir", request->runtime_dir);
    spawn_set_text(&d, d.object, "command", request->command);
    spawn_set_text(&d, d.object, "boot_files", request->boot_files);
    spawn_set_text(&d, d.object, "name", request->name);
    if (request->grants && !d.err.code)
        host_path_check_config(request->grants->config, NULL, request->runtime_dir, &d.err);
    if (request->grants)
        spawn_set_grants(&d, request->grants);
    if (request->lease)
        spawn_set_lease(&d, request->lease);
    return d;
}

// Returns a descriptor with the request, which a new program inherits, or -errno with a message.
static int spawn_write_request(const json_t *object, struct error *err)
{
    const int fd = json_file_in_memory(object);
    if (fd >= 0)
        fcntl(fd, F_SETFD, 0);
    return fd < 0 ? error_set_errno(err, -fd, "cannot launch the machine") : fd;
}

// ---- the program ----

struct spawn_call {
    char program[PATH_MAX], descriptor[16];
    char *line; // this process's command line
    char **arguments, **environment;
};

// The machine's process shows the arguments of this command, so that `ps` tells machines apart.
static int spawn_prepare_call(struct spawn_call *call, int request_fd, struct error *err)
{
    size_t length = 0, count = 0;
    int r = machine_program_find(call->program, err);
    if (r)
        return r;
    auto_close int fd = open("/proc/self/cmdline", O_RDONLY | O_CLOEXEC);
    r = fd < 0 ? -errno : bounded_read(fd, COMMAND_LINE_LIMIT, &call->line, &length);
    if (r)
        return error_set_errno(err, -r, "cannot read /proc/self/cmdline");
    for (size_t i = 0; i < length; i++)
        count += !call->line[i];
    char **next = call->arguments = calloc(OWN_ARGUMENTS + count + 2, sizeof(char *));
    call->environment = machine_program_environment();
    if (!next || !call->environment)
        return error_set(err, ENOMEM, "out of memory");
    snprintf(call->descriptor, sizeof(call->descriptor), "%d", request_fd);
    *next++ = call->program;
    *next++ = (char *)MACHINE_REQUEST_OPTION;
    *next++ = call->descriptor;
    for (size_t at = strlen(call->line) + 1; at < length; at += strlen(call->line + at) + 1)
        *next++ = call->line + at;
    return 0;
}

static void spawn_free_call(struct spawn_call *call)
{
    free(call->arguments);
    free(call->environment);
    free(call->line);
}

// Starts the program with `output` as its standard output. The program inherits this process's
// inherited descriptors: a path such as /dev/fd/5 may refer to one, or one may hold a lock for the
// caller.
static int spawn_start_program(const struct spawn_call *call, int output, pid_t *child)
{
    posix_spawn_file_actions_t actions;
    int code = posix_spawn_file_actions_init(&actions);
    if (code)
        return -code;
    code = posix_spawn_file_actions_adddup2(&actions, output, STDOUT_FILENO);
    if (!code)
        code =
            posix_spawn(child, call->program, &actions, NULL, call->arguments, call->environment);
    posix_spawn_file_actions_destroy(&actions);
    return -code;
}

// Runs the program to its end. Returns its answer, or NULL with a message.
static json_t *spawn_ask(const struct spawn_call *call, struct error *err)
{
    int ends[2], how = 0;
    pid_t child = 0;
    if (pipe2(ends, O_CLOEXEC) != 0) {
        error_set_errno(err, errno, "cannot create a pipe");
        return NULL;
    }
    auto_close int input = ends[0];
    int r = spawn_start_program(call, ends[1], &child);
    close(ends[1]);
    if (r) {
        error_set_errno(err, -r, "cannot start '%s'", call->program);
        return NULL;
    }
    json_t *answer = json_file_read(input, JSON_DISABLE_EOF_CHECK, NULL);
    program_wait(child, &how);
    if (!answer && WIFSIGNALED(how))
        error_set(err, EIO, "the machine process was killed by signal %d", WTERMSIG(how));
    else if (!answer)
        error_set(err, EIO, "'%s' exited without responding", call->program);
    return answer;
}

static int spawn_in_background(const struct spawn_call *call, const struct start_request *request,
                               int failure, struct error *err)
{
    json_auto_t *answer = spawn_ask(call, err);
    if (!answer)
        return failure;
    int code = (int)json_field_number(answer, "code");
    int status = (int)json_field_number(answer, "status");
    if (code)
        error_set(err, code, "%s", json_field_text(answer, "text"));
    if (status == STATUS_OK && request->started)
        request->started(request->opaque, json_field_text(answer, "name"));
    return status;
}

// That the user's logout will stop the machine is only a warning, which the user can act on. Over
// SSH it is an error, because the logout follows immediately. Commands that start clones, or wait
// for the machine, check this themselves.
static void spawn_check_logout(struct spawn_document *d, const struct start_request *request)
{
    struct error why = {0};
    if (d->err.code || request->foreground || request->offline || request->is_clone ||
        request->awaits_client || machine_scope_check_logout(request->runtime_dir, &why) == 0)
        return;
    if (d->by_ssh)
        d->err = why;
    else
        fprintf(stderr, "warning: %s\n", why.message);
}

// Sends the document, and frees it.
static int spawn_send(struct spawn_document *d, const struct start_request *request,
                      struct error *err)
{
    struct spawn_call call = {0};
    int status = d->failure;
    spawn_check_logout(d, request);
    // The new program inherits this copy.
    auto_close int record = request->record ? fcntl(request->record, F_DUPFD, 3) : -1;
    if (request->record && record < 0)
        error_set_errno(&d->err, errno, "cannot pass the runtime record to the machine");
    spawn_set(d, d->object, "record", json_integer(record < 0 ? 0 : record));
    spawn_set(d, d->object, "observer", json_integer(request->observer));
    if (d->err.code)
        *err = d->err;
    auto_close int fd = d->err.code ? -1 : spawn_write_request(d->object, err);
    json_decref(d->object);
    int r = fd < 0 ? fd : spawn_prepare_call(&call, fd, err);
    if (!r && request->command) {
        fflush(NULL);
        execve(call.program, call.arguments, call.environment);
        error_set_errno(err, errno, "cannot start '%s'", call.program);
    } else if (!r) {
        status = spawn_in_background(&call, request, d->failure, err);
    }
    spawn_free_call(&call);
    return status;
}

// ---- where the machine comes from ----

int machine_spawn_with_memory(const struct machine_config *config, const char *path,
                              const struct start_request *request, struct error *err)
{
    struct spawn_document d = spawn_begin(request);
    d.failure = start_failure_status(config);
    spawn_set_config(&d, config);
    spawn_set(&d, d.object, "checked", json_true());
    spawn_set_text(&d, d.object, "memory_file", path);
    return spawn_send(&d, request, err);
}

int machine_spawn(const struct machine_config *config, const struct start_request *request,
                  struct error *err)
{
    return machine_spawn_with_memory(config, NULL, request, err);
}

int machine_spawn_saved(const char *name, const struct start_request *request, struct error *err)
{
    struct spawn_document d = spawn_begin(request);
    spawn_set_text(&d, d.object, "saved", name);
    return spawn_send(&d, request, err);
}

int machine_spawn_snapshot(const char *path, const struct start_request *request, struct error *err)
{
    struct spawn_document d = spawn_begin(request);
    spawn_set_text(&d, d.object, "snapshot", path);
    return spawn_send(&d, request, err);
}

int machine_spawn_receiver(const struct receiver *receiver, struct error *err)
{
    struct spawn_document d = spawn_begin(&receiver->request);
    d.by_ssh = receiver->stdio;
    uint64_t bytes = receiver->new_disks_size;
    json_t *settings = json_from_fields((struct json_field[]){
        {"disk_bytes", json_integer(bytes > INT64_MAX ? INT64_MAX : (int64_t)bytes)},
        {"insecure", json_boolean(receiver->insecure)},
        {"allow_images", json_boolean(receiver->allow_images)},
        {"keep", json_boolean(receiver->keep)},
        {"detach", json_boolean(receiver->detach)},
        {"stdio", json_boolean(receiver->stdio)},
        {"is_for_peer", json_boolean(receiver->is_for_peer)},
        {0}});
    spawn_set_text(&d, settings, "listen", receiver->listen);
    spawn_set_text(&d, settings, "token", receiver->token);
    spawn_set_text(&d, settings, "certificate", receiver->tls_certificate);
    spawn_set_text(&d, settings, "key", receiver->tls_key);
    spawn_set_text(&d, settings, "ca", receiver->tls_ca);
    spawn_set_text(&d, settings, "peer", receiver->tls_peer);
    spawn_set_text(&d, settings, "new_disks", receiver->new_disks);
    spawn_set(&d, d.object, "receive", settings);
    return spawn_send(&d, &receiver->request, err);
}

// A trial needs no protection from a logout. It doesn't show its caller's arguments either, by
// which ferryd would take it for a machine.
int machine_spawn_trial(const char *runtime_dir, json_t *trial, json_t **answer, struct error *err)
{
    struct spawn_document d = spawn_begin(&(struct start_request){.runtime_dir = runtime_dir});
    struct spawn_call call = {0};
    spawn_set(&d, d.object, "trial", json_incref(trial));
    if (d.err.code)
        *err = d.err;
    auto_close int fd = d.err.code ? -d.err.code : spawn_write_request(d.object, err);
    json_decref(d.object);
    int r = fd < 0 ? fd : spawn_prepare_call(&call, fd, err);
    if (!r) {
        call.arguments[OWN_ARGUMENTS] = (char *)"trial";
        call.arguments[OWN_ARGUMENTS + 1] = NULL;
        *answer = spawn_ask(&call, err);
        r = *answer ? 0 : -err->code;
    }
    spawn_free_call(&call);
    if (r || json_field_number(*answer, "status") == STATUS_OK)
        return r;
    return error_set(err, (int)json_field_number(*answer, "code") ?: EIO, "%s",
                     json_field_text(*answer, "text"));
}
