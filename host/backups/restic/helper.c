// The process that reads and writes a repository (protocol.h). It has no access to any disk.
#include <sched.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/net/curl_library.h"
#include "base/sandbox/helper_process.h"
#include "base/wait_ready.h"
#include "host/backups/backup_priority.h"
#include "host/backups/restic/damage.h"
#include "host/backups/restic/lock.h"
#include "host/backups/restic/tree.h"

enum {
    MEMORY_FD = HELPER_FIRST_FD,
    DIRECTORY_FD,
    THREADS_LIMIT = 12,
    CLEANUP_SECONDS = 10,
    SNAPSHOTS_LIMIT = 40000, // that fit in an answer
};

// The protocol keeps requests from using the same part of the trees concurrently.
struct restic_helper {
    const struct restic_arguments *arguments;
    struct restic_shared *shared;
    struct restic_key key;
    struct restic_session model; // for the threads' sessions
    atomic_bool is_storage_lost;
    struct restic_lock lock;
    struct restic_blobs blobs;
    struct restic_tree old, new;
    uint8_t zeroes[RESTIC_BLOCK];
    struct restic_id zeroes_id;
};

struct restic_job {
    struct restic_helper *helper;
    struct restic_session session;
    struct restic_request request;
    uint64_t value;
};

static json_t *restic_job_read(const struct restic_job *job)
{
    return json_loads(job->helper->shared->text, 0, NULL);
}

// Takes over `answer`.
static int restic_job_write(const struct restic_job *job, json_t *answer, struct error *err)
{
    struct restic_shared *shared = job->helper->shared;
    const size_t length = json_dumpb(answer, shared->text, sizeof(shared->text), JSON_COMPACT);
    json_decref(answer);
    if (!length || length >= sizeof(shared->text))
        return error_set(err, E2BIG, "too many backups to list");
    shared->text[length] = 0;
    return 0;
}

// ---- reading ----

static int restic_serve_open(struct restic_job *job, struct error *err)
{
    return restic_session_open(&job->session, job->helper->arguments->password,
                               &job->helper->shared->derived, err);
}

static int restic_serve_lock(struct restic_job *job, struct error *err)
{
    return restic_lock_take(&job->helper->lock, &job->session, err);
}

static int restic_serve_locks(struct restic_job *job, struct error *err)
{
    json_auto_t *locks = json_object();
    int r = restic_lock_list(&job->session, locks, err);
    return r ? r : restic_job_write(job, json_incref(locks), err);
}

static int restic_serve_unlock(struct restic_job *job, struct error *err)
{
    json_auto_t *lock = restic_job_read(job);
    struct restic_storage *storage = &job->session.storage;
    const char *text = json_field_text(lock, "id");
    struct restic_id id = {0};
    restic_id_parse(text, strlen(text), &id);
    return storage->ops->discard(storage, "locks", &id, err);
}

struct restic_listing {
    const char *machine; // "": all
    json_t *snapshots;
};

// Users may add tags, and restic may reorder them.
static const char *restic_find_tag(const json_t *snapshot, const char *prefix)
{
    const json_t *tags = json_object_get(snapshot, "tags");
    for (size_t i = 0; i < json_array_size(tags); i++) {
        const char *tag = json_string_value(json_array_get(tags, i));
        if (tag && strncmp(tag, prefix, strlen(prefix)) == 0)
            return tag + strlen(prefix);
    }
    return NULL;
}

static int restic_list_snapshot(void *opaque, const struct restic_id *id, struct byte_reader *text)
{
    struct restic_listing *listing = opaque;
    char id_text[RESTIC_ID_TEXT_SIZE];
    json_auto_t *snapshot = json_loadb((const char *)text->data, text->length, 0, NULL);
    const char *cluster = restic_find_tag(snapshot, "ferry-cluster=");
    const char *uuid = cluster ? cluster : restic_find_tag(snapshot, "ferry-machine=");
    const char *name = json_field_text(snapshot, "hostname"),
               *tree = json_field_text(snapshot, "tree");
    const char *line = restic_find_tag(snapshot, "ferry-line=") ?: "";
    const char *host = restic_find_tag(snapshot, "ferry-host=") ?: "";
    if (!snapshot ||
        (uuid && strlen(uuid) + strlen(name) + strlen(tree) + strlen(line) + strlen(host) > 330))
        return -EBADMSG;
    if (!uuid || (*listing->machine && strcmp(listing->machine, name) != 0 &&
                  strcmp(listing->machine, uuid) != 0))
        return 0;
    if (json_array_size(listing->snapshots) == SNAPSHOTS_LIMIT)
        return -E2BIG;
    const uint64_t bytes =
        json_field_number(json_object_get(snapshot, "summary"), "total_bytes_processed");
    json_t *entry = json_from_fields((const struct json_field[]){
        {"id", json_string(restic_id_format(id, id_text))},
        {"machine", json_string(name)},
        {"uuid", json_string(uuid)},
        {"kind", json_string(cluster ? "cluster" : "machine")},
        {"time_ns", json_integer((json_int_t)restic_time_parse(json_field_text(snapshot, "time")))},
        {"bytes", json_integer((json_int_t)bytes)},
        {"line", json_string(line)},
        {"host", json_string(host)},
        {"tree", json_string(tree)},
        {0},
    });
    return json_array_append_new(listing->snapshots, entry) ? -ENOMEM : 0;
}

static int restic_serve_list(struct restic_job *job, struct error *err)
{
    json_auto_t *filter = restic_job_read(job), *snapshots = json_array();
    struct restic_listing listing = {json_field_text(filter, "machine"), snapshots};
    struct error damage = {0};
    const struct restic_visit visit = {"snapshots",
                                       RESTIC_SMALL_FILE_LIMIT,
                                       restic_list_snapshot,
                                       &listing,
                                       &damage,
                                       .may_vanish = !job->helper->lock.is_held};
    int r = restic_session_visit(&job->session, NULL, &visit, err);
    return r ? r
             : restic_job_write(
                   job, json_pack("{s:O, s:s}", "snapshots", snapshots, "damage", damage.message),
                   err);
}

static int restic_serve_index(struct restic_job *job, struct error *err)
{
    struct restic_index *index = &job->helper->blobs.index;
    index->is_for_writing = job->helper->arguments->is_writer;
    int r = restic_index_load(index, &job->session, err);
    if (r)
        return r;
    json_int_t largest_tree = 0;
    for (size_t i = 0; i < index->count; i++) {
        const struct restic_blob *blob = &index->blobs[i];
        if (blob->is_tree)
            largest_tree = MAX(largest_tree, blob->plain_length ?: blob->length);
    }
    return restic_job_write(job,
                            json_pack("{s:s, s:I, s:I}", "damage", index->damage.message, "blobs",
                                      (json_int_t)index->count, "largest_tree", largest_tree),
                            err);
}

// Whether the repository has each block of the file, with the right length. For a new backup,
// the blocks in a damaged pack don't count.
static bool restic_file_is_complete(const struct restic_index *index,
                                    const struct restic_file *file)
{
    for (size_t i = 0; i < file->blocks.count; i++) {
        const struct restic_blob *blob = restic_index_find(index, &file->blocks.ids[i], false);
        if (!blob || (blob->plain_length ? blob->plain_length : blob->length - RESTIC_OVERHEAD) !=
                         restic_block_length(file->size, i))
            return false;
        if (index->is_for_writing && blob->pack != RESTIC_NEW_PACK &&
            index->packs.entries[blob->pack].is_damaged)
            return false;
    }
    return true;
}

static int restic_serve_select(struct restic_job *job, struct error *err)
{
    struct restic_helper *helper = job->helper;
    json_auto_t *snapshot = restic_job_read(job);
    const char *text = json_field_text(snapshot, "tree");
    struct restic_id root = {0};
    restic_id_parse(text, strlen(text), &root);
    restic_tree_free(&helper->old);
    int r = restic_tree_load(&helper->old, &helper->blobs, &job->session, &root, err);
    if (r)
        return r;
    json_t *files = json_object();
    for (unsigned i = helper->old.count; i--;) { // of equal names, the first one counts
        const struct restic_file *file = &helper->old.files[i];
        uint64_t used = 0;
        for (size_t k = 0; k < file->blocks.count; k++)
            if (restic_id_compare(&file->blocks.ids[k], &helper->zeroes_id) != 0)
                used += restic_block_length(file->size, k);
        json_object_set_new(files, file->name,
                            json_pack("{s:I, s:I, s:b}", "size", (json_int_t)file->size, "used",
                                      (json_int_t)used, "complete",
                                      restic_file_is_complete(&helper->blobs.index, file)));
    }
    return restic_job_write(job, files, err);
}

// Returns the request's file if it has the request's blocks, or NULL with a message.
static const struct restic_file *restic_job_find(const struct restic_job *job,
                                                 const struct restic_tree *tree, struct error *err)
{
    const struct restic_request *request = &job->request;
    const struct restic_file *file = restic_tree_find(tree, request->file);
    if (file && request->block < file->blocks.count &&
        request->count <= file->blocks.count - request->block)
        return file;
    error_set(err, ERANGE, "block is past the end of %s", request->file);
    return NULL;
}

static int restic_serve_get(struct restic_job *job, struct error *err)
{
    struct restic_helper *helper = job->helper;
    const struct restic_file *file = restic_job_find(job, &helper->old, err);
    if (!file)
        return -ERANGE;
    const uint64_t block = job->request.block;
    const struct restic_id *ids = file->blocks.ids + block;
    while (block + job->value < file->blocks.count &&
           restic_id_compare(ids + job->value, &helper->zeroes_id) == 0)
        job->value++;
    // restic would need the blob of zeroes, so it is checked, too, at each first block of a hole.
    if (job->value && block && restic_id_compare(ids - 1, ids) == 0)
        return 0;
    struct byte_reader plain;
    const size_t length = restic_block_length(file->size, block);
    int r = restic_blobs_load(&helper->blobs, &job->session, false, ids, length, &plain, err);
    if (r)
        return r;
    if (plain.length != length)
        return error_set(err, EBADMSG, "truncated block in %s", file->name);
    memcpy(helper->shared->slots[job->request.slot], plain.data, length);
    return 0;
}

static int restic_serve_compare(struct restic_job *job, struct error *err)
{
    const struct restic_request *request = &job->request;
    const struct restic_file *file = restic_job_find(job, &job->helper->old, err);
    if (!file)
        return -ERANGE;
    const uint8_t *data = job->helper->shared->slots[request->slot];
    const size_t length = restic_block_length(file->size, request->block);
    const struct restic_id id = length == RESTIC_BLOCK && bytes_are_zero(data, length)
                                    ? job->helper->zeroes_id
                                    : restic_id_of(data, length);
    job->value = restic_id_compare(&id, &file->blocks.ids[request->block]) != 0;
    return 0;
}

// ---- writing ----

// Replaces a file of the same name.
static int restic_serve_create(struct restic_job *job, struct error *err)
{
    const struct restic_request *request = &job->request;
    struct restic_tree *tree = &job->helper->new;
    const struct restic_file *same = restic_tree_find(tree, request->file);
    const struct restic_file *old = restic_tree_find(&job->helper->old, request->file);
    if (request->count > RESTIC_SIZE_LIMIT || tree->count == RESTIC_TREE_FILES)
        return error_set(err, EFBIG, "%s is too large (maximum: %u TiB)", request->file,
                         (unsigned)(RESTIC_SIZE_LIMIT >> 40));
    const size_t count = restic_block_count(request->count);
    struct restic_id *ids = calloc(count + 1, sizeof(*ids));
    if (!ids)
        return error_set(err, ENOMEM, "out of memory");
    if (request->operation == RESTIC_INHERIT && old && count && old->size == request->count)
        memcpy(ids, old->blocks.ids, count * sizeof(*ids));
    struct restic_file *file = &tree->files[same ? same - tree->files : tree->count++];
    free(file->blocks.ids);
    *file = (struct restic_file){.size = request->count, .blocks = {ids, count, count}};
    memcpy(file->name, request->file, sizeof(file->name));
    return 0;
}

// Both RESTIC_PUT and RESTIC_ZERO.
static int restic_serve_put(struct restic_job *job, struct error *err)
{
    struct restic_helper *helper = job->helper;
    const struct restic_request *request = &job->request;
    const struct restic_file *file = restic_job_find(job, &helper->new, err);
    const bool is_zero = request->operation == RESTIC_ZERO;
    const uint8_t *data = is_zero ? helper->zeroes : helper->shared->slots[request->slot];
    int r = file ? 0 : -ERANGE;
    for (uint64_t block = request->block; block < request->block + request->count && !r; block++) {
        const size_t length = restic_block_length(file->size, block);
        struct restic_id *id = &file->blocks.ids[block];
        *id = is_zero && length == RESTIC_BLOCK ? helper->zeroes_id : restic_id_of(data, length);
        r = restic_blobs_store(&helper->blobs, &job->session, false, data, length, id, err);
    }
    return r;
}

// The snapshot is written last, so a backup exists only with all its data.
static int restic_serve_commit(struct restic_job *job, struct error *err)
{
    struct restic_helper *helper = job->helper;
    json_auto_t *snapshot = restic_job_read(job);
    char text[RESTIC_ID_TEXT_SIZE];
    struct restic_id id;
    for (unsigned i = 0; i < helper->new.count; i++)
        if (!restic_file_is_complete(&helper->blobs.index, &helper->new.files[i]))
            return error_set(err, ENODATA, "%s has missing blocks. Run: restic check",
                             helper->new.files[i].name);
    int r = restic_tree_store(&helper->new, &helper->old, json_field_text(snapshot, "time"),
                              &helper->blobs, &job->session, &id, err);
    if (!r)
        r = restic_blobs_flush(&helper->blobs, &job->session, err);
    if (!r)
        r = restic_lock_renew(&helper->lock, &job->session, err);
    if (!r && json_object_set_new(snapshot, "tree", json_string(restic_id_format(&id, text))))
        r = error_set(err, ENOMEM, "out of memory");
    if (!r)
        r = restic_session_save_json(&job->session, "snapshots", snapshot, &id, err);
    return r ? r
             : restic_job_write(job,
                                json_pack("{s:s, s:I}", "id", restic_id_format(&id, text),
                                          "added_bytes", (json_int_t)helper->blobs.added),
                                err);
}

static int restic_serve_salvage(struct restic_job *job, struct error *err)
{
    unsigned removed;
    int r = restic_damage_salvage(&job->helper->blobs, &job->session, &removed, err);
    return r ? r : restic_job_write(job, json_pack("{s:i}", "removed", (int)removed), err);
}

static int restic_serve_close(struct restic_job *job, struct error *err)
{
    struct restic_helper *helper = job->helper;
    if (helper->lock.is_held)
        restic_damage_report(&helper->blobs, &job->session, &(struct error){0});
    // The next attempt can reuse the packs of a backup that has failed.
    if (helper->blobs.unlisted && restic_lock_renew(&helper->lock, &job->session, err) == 0)
        restic_blobs_flush(&helper->blobs, &job->session, err);
    restic_lock_release(&helper->lock, &job->session);
    return 0;
}

// ---- the process ----

static int (*const restic_operations[])(struct restic_job *job, struct error *err) = {
    [RESTIC_OPEN] = restic_serve_open,       [RESTIC_LOCK] = restic_serve_lock,
    [RESTIC_LOCKS] = restic_serve_locks,     [RESTIC_UNLOCK] = restic_serve_unlock,
    [RESTIC_LIST] = restic_serve_list,       [RESTIC_INDEX] = restic_serve_index,
    [RESTIC_SELECT] = restic_serve_select,   [RESTIC_GET] = restic_serve_get,
    [RESTIC_COMPARE] = restic_serve_compare, [RESTIC_CREATE] = restic_serve_create,
    [RESTIC_INHERIT] = restic_serve_create,  [RESTIC_PUT] = restic_serve_put,
    [RESTIC_ZERO] = restic_serve_put,        [RESTIC_COMMIT] = restic_serve_commit,
    [RESTIC_SALVAGE] = restic_serve_salvage, [RESTIC_CLOSE] = restic_serve_close,
};

// All threads take their requests from the socket.
static void *restic_helper_serve(void *opaque)
{
    struct restic_helper *helper = opaque;
    struct restic_job job = {.helper = helper, .session = helper->model};
    while (TEMP_FAILURE_RETRY(recv(HELPER_SOCKET, &job.request, sizeof(job.request), 0)) ==
           sizeof(job.request)) {
        struct error err = {0};
        job.value = 0;
        const int r = restic_operations[job.request.operation](&job, &err);
        struct restic_answer answer = {
            .slot = job.request.slot, .code = (uint32_t)-r, .value = job.value};
        memcpy(answer.message, err.message, sizeof(answer.message));
        // Close the connection if a response is lost, or the command would wait for it forever.
        if (helper_send(HELPER_SOCKET, &answer, sizeof(answer), -1) != 0) {
            shutdown(HELPER_SOCKET, SHUT_RDWR);
            break;
        }
    }
    restic_session_free(&job.session);
    return NULL;
}

static int restic_helper_start_threads(struct restic_helper *helper, struct error *err)
{
    cpu_set_t cpus;
    pthread_t thread;
    // Two more than there are CPUs, because some threads wait for the storage.
    const int wanted =
        sched_getaffinity(0, sizeof(cpus), &cpus) ? THREADS_LIMIT : CPU_COUNT(&cpus) + 2;
    for (int i = 0; i < wanted && i < THREADS_LIMIT; i++) {
        int code = pthread_create(&thread, NULL, restic_helper_serve, helper);
        if (code)
            return i ? 0 : error_set_errno(err, code, "cannot start a thread");
    }
    return 0;
}

static int restic_helper_run(void *opaque, struct error *err)
{
    const struct restic_arguments *arguments = opaque;
    struct restic_shared *shared =
        mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED, MEMORY_FD, 0);
    // The threads use it until the process exits.
    struct restic_helper *helper = shared == MAP_FAILED ? NULL : calloc(1, sizeof(*helper));
    if (!helper)
        return error_set(err, ENOMEM, "out of memory");
    helper->arguments = arguments;
    helper->shared = shared;
    helper->zeroes_id = restic_id_of(helper->zeroes, RESTIC_BLOCK);
    helper->model.key = &helper->key;
    helper->model.storage = (struct restic_storage){
        .ops = *arguments->server.url ? &restic_rest_ops : &restic_directory_ops,
        .directory = DIRECTORY_FD,
        .server = &arguments->server,
        .activity = &shared->activity,
        .is_lost = &helper->is_storage_lost};
    helper->lock.host = arguments->host;
    pthread_mutex_init(&helper->lock.mutex, NULL);
    pthread_mutex_init(&helper->blobs.lock, NULL);
    struct restic_session session = helper->model;
    int r = restic_helper_start_threads(helper, err);
    while (!r && wait_ready(HELPER_SOCKET, POLLRDHUP,
                            clock_monotonic_ns() + RESTIC_LOCK_RENEWAL_SECONDS * NSEC_PER_SEC) ==
                     -ETIMEDOUT)
        restic_lock_renew(&helper->lock, &session, &(struct error){0});
    alarm(CLEANUP_SECONDS); // terminates the process if the storage doesn't answer
    restic_lock_release(&helper->lock, &session);
    return r;
}

static int restic_helper_prepare(const struct restic_arguments *arguments, struct error *err)
{
    if (arguments->is_writer)
        backup_priority_lower();
    else
        backup_priority_yield();
    return restic_codec_load(err);
}

static int restic_helper_prepare_directory(void *arguments, struct error *err)
{
    static const struct sandbox_readable nothing[] = {{0}};
    const struct sandbox_access allowed = {.machine_dir = DIRECTORY_FD,
                                           .has_file_tree = true,
                                           .readable = nothing,
                                           .capabilities = UINT64_C(1) << CAP_DAC_OVERRIDE};
    int r = restic_helper_prepare(arguments, err);
    return r ? r : helper_enter_sandbox(&allowed, err);
}

static int restic_helper_prepare_server(void *arguments, struct error *err)
{
    int r = restic_helper_prepare(arguments, err);
    return r ? r : curl_library_enter_sandbox(err);
}

HELPER_KIND(restic_directory_helper, .name = "ferry-repo", .calls = CALLS_FILES,
            .capabilities = UINT64_C(1) << CAP_DAC_OVERRIDE,
            .prepare = restic_helper_prepare_directory, .run = restic_helper_run);
HELPER_KIND(restic_server_helper, .name = "ferry-repo-rest", .variables = CURL_LIBRARY_VARIABLES,
            .calls = CALLS_READ_FILES | CALLS_INTERNET, .calls_of_own_user = CALLS_SOCKETS,
            .prepare = restic_helper_prepare_server, .run = restic_helper_run);

int restic_helper_start(const struct restic_arguments *arguments, int memory, int directory,
                        int *socket, struct error *err)
{
    const struct helper_request request = {.kind = directory < 0 ? &restic_server_helper
                                                                 : &restic_directory_helper,
                                           .arguments = arguments,
                                           .size = sizeof(*arguments),
                                           .fds = {memory, directory},
                                           .fd_count = 2};
    return helper_start(&request, socket, err);
}
