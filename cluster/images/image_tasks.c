#include "cluster/images/image_tasks.h"

#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>

#include "base/background.h"
#include "base/clock.h"
#include "base/files/free_space.h"
#include "base/retry.h"
#include "base/text/message.h"
#include "cluster/images/image_fetch.h"
#include "cluster/images/image_wire.h"
#include "cluster/worker/cluster_machine.h"
#include "host/images/pieces.h"
#include "host/machines/saved_machine.h"

enum {
    WAIT_SECONDS = 3600, // longest wait for another host that claims to be downloading
    IMPORT_SECONDS = 3,  // wait for the record of an image that was only just imported
    REMOVAL_MS = 14000,
    SPARE_PART = 20, // 1/20 of the file system is kept free by evicting images
};

// The worker dies with ferryd, because a restarted ferryd starts its own workers.
static void image_task_begin(void)
{
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    background_begin();
}

// Removes an image, with retries: image_task_report() locks each image for a moment, which makes a
// removal fail. This polls, because flock() can't wait with a timeout, and nothing else reports a
// free lock.
static int image_task_remove(struct image_context *context, const char *digest, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    struct image_store store = *context->store;
    int r = saved_machine_protect_images(NULL, &inventory, &store, err);
    if (r)
        return r;
    struct retry retry = retry_begin(REMOVAL_MS, 1000);
    do {
        struct image image;
        r = image_store_remove(&store, digest, err);
        if (r != -EBUSY || image_store_find(context->store, digest, &image, NULL))
            return r;
        image_release(&image);
        if (image.users || inventory_check_image(&inventory, image.path, NULL) != 0)
            return r;
    } while (retry_pause(&retry));
    return r;
}

// ---- space ----

struct eviction {
    struct image_context *context;
    char digest[IMAGE_DIGEST_SIZE]; // of the oldest image that may be evicted, or ""
    uint64_t added;
    bool has_other_holder;
};

static int eviction_note_holder(void *opaque, const struct record *record, struct error *err)
{
    struct eviction *eviction = opaque;
    eviction->has_other_holder = record->value.image_copy.state == IMAGE_COPY_COMPLETE &&
                                 strcmp(image_record_second(record), eviction->context->host) != 0;
    return eviction->has_other_holder;
}

// Only images received from other hosts may be evicted. So the host that imported or downloaded an
// image keeps it, even if all other hosts evict their copies at the same time.
static int eviction_consider(const struct image *image, void *opaque)
{
    struct eviction *eviction = opaque;
    json_auto_t *transfer = piece_source_read_transfer(eviction->context->store->fd, image->digest);
    if (!transfer || *image->name || image->users || image->added >= eviction->added)
        return 0;
    eviction->has_other_holder = false;
    image_records_visit(&eviction->context->records, RECORD_IMAGE_COPY, image->digest,
                        eviction_note_holder, eviction, &(struct error){0});
    if (eviction->has_other_holder) {
        memcpy(eviction->digest, image->digest, sizeof(eviction->digest));
        eviction->added = image->added;
    }
    return 0;
}

// Removes unused images, the oldest first, until `bytes` fit.
static void image_task_make_space(struct image_context *context, uint64_t bytes)
{
    struct free_space space;
    while (free_space_measure(context->store->fd, NULL, &space) == 0 &&
           space.available < bytes + space.size / SPARE_PART) {
        struct eviction eviction = {.context = context, .added = UINT64_MAX};
        image_store_list(context->store, eviction_consider, &eviction, NULL);
        if (!eviction.digest[0] || image_task_remove(context, eviction.digest, NULL))
            return;
    }
}

// ---- getting an image ----

struct obtaining {
    struct image_context *context;
    const struct image_version *version;
    const struct image_pull_options *options;
    char id[IMAGE_DIGEST_SIZE];
    struct record found;        // the image's record; `mod` 0: there is none
    uint64_t claim;             // revision of this host's claim to download the image; 0: none
    bool waits;                 // another host prepares the image
    struct record_client watch; // watches the image records, from the first wait on
};

static void obtaining_report_waiting(void *opaque)
{
    const struct obtaining *obtaining = opaque;
    struct image_report report = {.options = obtaining->options};
    image_report_begin(&report, IMAGE_STEP_WAIT, obtaining->version->name);
}

static int obtaining_match(void *opaque, const struct record *record, struct error *err)
{
    struct obtaining *obtaining = opaque;
    bool has_digest = strcmp(record->key.name, obtaining->id) == 0;
    if (has_digest || strcmp(record->value.image.checksum, obtaining->version->checksum) == 0)
        obtaining->found = *record;
    return has_digest;
}

// If several hosts want to download the image, the oldest claim wins.
static int obtaining_check_claim(void *opaque, const struct record *record, struct error *err)
{
    struct obtaining *obtaining = opaque;
    const struct image_copy_record *copy = &record->value.image_copy;
    const char *host = image_record_second(record);
    if (copy->state != IMAGE_COPY_PREPARING || strcmp(host, obtaining->context->host) == 0 ||
        (obtaining->claim && copy->mod > obtaining->claim))
        return 0;
    struct error why = {0};
    json_auto_t *status = image_wire_ask_status(obtaining->context->credentials, host,
                                                copy->address, obtaining->id, &why);
    obtaining->waits = json_is_true(json_object_get(status, "preparing")) || error_is(&why, "busy");
    return obtaining->waits;
}

static int obtaining_claim(struct obtaining *obtaining, struct error *err)
{
    struct image_copy_record copy = {.state = IMAGE_COPY_PREPARING};
    int r = image_context_write_copy(obtaining->context, obtaining->id, &copy, err);
    if (!r)
        r = image_context_read_copy(obtaining->context, obtaining->id, &copy, err);
    obtaining->claim = r ? 0 : copy.mod;
    return r;
}

// Reads the claims before the image's record. A host writes the image's record before it ends its
// claim, so at least one of the two is seen.
static int obtaining_read(struct obtaining *obtaining, struct error *err)
{
    struct record_client *records = &obtaining->context->records;
    obtaining->waits = false;
    obtaining->found.value.mod = 0;
    int r = image_records_visit(records, RECORD_IMAGE_COPY, obtaining->id, obtaining_check_claim,
                                obtaining, err);
    return r ? r
             : record_client_visit(records, RECORD_IMAGE, "", "", 0, obtaining_match, obtaining,
                                   err);
}

static int obtaining_fetch(struct obtaining *obtaining, struct image *image, struct error *err)
{
    const struct image_fetch_request request = {.digest = obtaining->found.key.name,
                                                .about = &obtaining->found.value.image,
                                                .has_other_source = obtaining->version->url[0],
                                                .options = obtaining->options};
    // Withdraw the claim to download, so that hosts that wait for this host fetch from peers too.
    if (obtaining->claim)
        image_records_write(&obtaining->context->records, RECORD_IMAGE_COPY, obtaining->id,
                            obtaining->context->host, NULL, obtaining->claim, err);
    obtaining->claim = 0;
    image_task_make_space(obtaining->context, (uint64_t)request.about->pieces * PIECE_SIZE);
    int r = image_fetch(obtaining->context, &request, image, err);
    if (r)
        image_context_remove_copy(obtaining->context, request.digest, &(struct error){0});
    return r;
}

// Waits until the record of an image changes. The first call only starts the watch, so that the
// caller reads any earlier changes. No event reports that the other host has died, so this returns
// after a second at most.
static void obtaining_await_record(struct obtaining *obtaining)
{
    const struct store_watch images = {.prefix = record_kind_prefix(RECORD_IMAGE)};
    struct record_client *watch = &obtaining->watch;
    struct error err = {0};
    int r = watch->client ? store_client_next(watch->client, NSEC_PER_SEC, &(uint16_t){0},
                                              &(struct byte_reader){0}, &err)
                          : record_client_revision(watch, &(uint64_t){0}, &err) ||
                                store_client_watch(watch->client, &images, &err);
    if (r && r != -ETIMEDOUT) {
        record_client_close(watch);
        sleep(1);
    }
}

// Returns 0 with the image, 1 if this host has to get the image on its own, or an error.
static int obtaining_ask_hosts(struct obtaining *obtaining, struct image *image, struct error *err)
{
    const bool has_address = obtaining->version->url[0];
    bool has_failed = false; // a fetch has failed since the last wait
    for (uint64_t waited = 0; waited < WAIT_SECONDS * NSEC_PER_SEC;) {
        if (obtaining_read(obtaining, err)) {
            err->code = EAGAIN;
            return has_address ? 1 : -EAGAIN;
        }
        const struct cluster_image_record *about = &obtaining->found.value.image;
        if (about->mod && about->list[0] && !has_failed) {
            int r = obtaining_fetch(obtaining, image, err);
            if (r != -EHOSTUNREACH || !has_address)
                return r;
            has_failed = true;
        } else if (obtaining->waits || (!has_address && waited < IMPORT_SECONDS * NSEC_PER_SEC)) {
            if (obtaining->waits)
                obtaining_report_waiting(obtaining);
            has_failed = false;
            const uint64_t began = clock_monotonic_ns();
            obtaining_await_record(obtaining);
            waited += clock_monotonic_ns() - began;
        } else if (!has_address || obtaining->claim || obtaining_claim(obtaining, err)) {
            break;
        }
    }
    return 1;
}

static int obtaining_run(struct obtaining *obtaining, struct image *image, struct error *err)
{
    const struct image_version *version = obtaining->version;
    struct image_context *context = obtaining->context;
    struct image_record wanted = {.checksum = version->checksum};
    memcpy(wanted.image.digest, obtaining->id, sizeof(obtaining->id));
    int r = image_store_adopt(context->store, &wanted, "", image, err);
    if (r == -ENOENT)
        r = obtaining_ask_hosts(obtaining, image, err);
    if (r > 0) {
        *err = (struct error){0};
        image_task_make_space(context, 0);
        r = image_store_pull_version(context->store, version, obtaining->options, image, err);
    }
    // If this fails, the next report of this host's images publishes the image.
    if (!r)
        image_context_publish(context, image, version->url[0] ? version->name : "",
                              strcmp(image->digest, obtaining->id) == 0, &(struct error){0});
    if (obtaining->claim && (r || strcmp(image->digest, obtaining->id) != 0))
        image_context_remove_copy(context, obtaining->id, &(struct error){0});
    return r;
}

static int image_task_get(struct image_context *context, const struct image_version *version,
                          const struct image_pull_options *options, struct image *image,
                          struct error *err)
{
    struct obtaining obtaining = {
        .context = context, .version = version, .options = options, .watch = context->records};
    obtaining.watch.client = NULL;
    char key[IMAGE_WORK_KEY_SIZE];
    struct image_work work;
    if (!image_name_is_valid(version->name) || !image_checksum_id(version->checksum, obtaining.id))
        // This call fails too, with a message about the invalid name or checksum.
        return image_store_pull_version(context->store, version, options, image, err);
    image_context_work_key(obtaining.id, key);
    int r = image_work_open(context->store, key, &work, obtaining_report_waiting, &obtaining, err);
    if (r)
        return r;
    r = obtaining_run(&obtaining, image, err);
    record_client_close(&obtaining.watch);
    image_work_close(context->store, &work, true);
    if (!r)
        *err = (struct error){0};
    return r;
}

int image_task_obtain(const json_t *cluster, const struct image_store *store,
                      const struct image_version *version, const struct image_pull_options *options,
                      struct image *image, struct error *err)
{
    struct image_context context;
    int r = image_context_open(&context, cluster, store, err);
    if (!r)
        r = image_task_get(&context, version, options, image, err);
    image_context_close(&context);
    return r;
}

// ---- the report ----

static int image_task_list_recorded(void *opaque, const struct record *record, struct error *err)
{
    const char *checksum = record->value.image.checksum;
    return json_object_set_new(opaque, record->key.name, json_string(checksum)) ? -ENOMEM : 0;
}

static int image_task_list_stored(const struct image *image, void *opaque)
{
    if (!json_object_get(opaque, image->digest))
        json_object_set_new(opaque, image->digest, json_string(""));
    return 0;
}

// Removes the record of a copy that this host doesn't have.
static int image_task_retract(struct image_context *context, const char *digest,
                              const char *checksum, struct error *err)
{
    char id[IMAGE_DIGEST_SIZE], key[IMAGE_WORK_KEY_SIZE];
    struct image_copy_record copy;
    if (image_checksum_id(checksum, id) && strcmp(id, digest) != 0) {
        image_context_work_key(id, key);
        if (image_work_is_open(context->store->fd, key))
            return 0;
    }
    int r = image_context_read_copy(context, digest, &copy, err);
    return r || !copy.mod ? r : image_context_remove_copy(context, digest, err);
}

static int image_task_report_one(struct image_context *context, const char *digest,
                                 const char *checksum, struct error *err)
{
    char key[IMAGE_WORK_KEY_SIZE];
    struct image image;
    if (!image_digest_is_valid(digest))
        return 0;
    image_context_work_key(digest, key);
    if (image_store_find(context->store, digest, &image, NULL) != 0)
        return image_work_is_open(context->store->fd, key)
                   ? 0
                   : image_task_retract(context, digest, checksum, err);
    int r = image_context_publish(context, &image, "", false, err);
    image_release(&image);
    return r;
}

// One image that fails doesn't keep the others from being reported.
static int image_task_report_all(struct image_context *context, struct error *err)
{
    json_auto_t *images = json_object();
    const char *digest;
    json_t *checksum;
    int r = record_client_visit(&context->records, RECORD_IMAGE, "", "", 0,
                                image_task_list_recorded, images, err);
    if (!r && context->store->fd >= 0)
        r = image_store_list(context->store, image_task_list_stored, images, err);
    json_object_foreach (r ? NULL : images, digest, checksum) {
        struct error why = {0};
        if (image_task_report_one(context, digest, json_string_value(checksum), &why))
            *err = why;
    }
    return r ? r : -err->code;
}

// Doesn't create the image store's directory if this host has none yet.
int image_task_report(json_t *cluster, struct error *err)
{
    struct image_store store = {.fd = -1};
    struct image_context context;
    image_task_begin();
    int r = image_context_open(&context, cluster, &store, err);
    if (!r && image_store_default_path(store.path, NULL) == 0 && access(store.path, F_OK) == 0)
        r = image_store_open(&store, NULL, err);
    if (!r)
        r = image_task_report_all(&context, err);
    image_context_close(&context);
    image_store_close(&store);
    return r;
}

// ---- image jobs ----

static int image_task_take_job(void *opaque, const struct record *record, struct error *err)
{
    struct record *job = opaque;
    if (record->value.image_job.reason[0])
        return 0;
    job->key = record->key;
    return record_copy(RECORD_IMAGE_JOB, &record->value, &job->value) ? -ENOMEM : 1;
}

static int image_task_carry_out(struct image_context *context, const struct record *job,
                                struct error *err)
{
    const char *text = job->value.image_job.version, *digest = image_record_second(job);
    struct image_version version;
    struct image image;
    if (!text) {
        int r = image_digest_is_valid(digest) ? image_task_remove(context, digest, err) : 0;
        return r && r != -ENOENT ? r : image_context_remove_copy(context, digest, err);
    }
    json_auto_t *object = json_loads(text, 0, NULL);
    int r = cluster_machine_read_image(object, &version, err);
    if (!r)
        r = image_task_get(context, &version, NULL, &image, err);
    if (!r)
        image_release(&image);
    return r;
}

// Returns 1 if there may be another job.
static int image_task_follow_one(struct image_context *context, struct error *err)
{
    struct record job = {0};
    struct error why = {0};
    int r = image_records_visit(&context->records, RECORD_IMAGE_JOB, context->host,
                                image_task_take_job, &job, err);
    if (r || !job.value.mod)
        return r;
    bool fails = image_task_carry_out(context, &job, &why);
    message_format(job.value.image_job.reason, RECORD_TEXT_SIZE, "%s",
                   why.message[0] ? why.message : "the image job failed");
    if (fails && why.code == EAGAIN) // the store doesn't answer, so the job is retried
        r = error_set(err, EAGAIN, "%s", why.message);
    else
        r = image_records_write(&context->records, RECORD_IMAGE_JOB, job.key.name, NULL,
                                fails ? &job.value : NULL, job.value.mod, err);
    record_free(RECORD_IMAGE_JOB, &job.value);
    return r && r != -ESTALE ? r : 1;
}

int image_task_run_jobs(json_t *cluster, struct error *err)
{
    struct image_store store = {.fd = -1};
    struct image_context context;
    image_task_begin();
    int r = image_context_open(&context, cluster, &store, err);
    if (!r)
        r = image_store_open(&store, NULL, err);
    for (bool more = !r; more; more = r > 0)
        r = image_task_follow_one(&context, err);
    image_context_close(&context);
    image_store_close(&store);
    return r;
}
