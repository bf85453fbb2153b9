#include "cluster/images/image_context.h"

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/json_file.h"
#include "base/json_fields.h"
#include "host/images/pieces.h"
#include "host/images/verify/checksum_file.h"

json_t *image_context_describe(const char *host, const char *address,
                               const struct record_client *records)
{
    return json_pack("{s:s, s:s, s:s, s:s, s:s, s:s}", "host", host, "address", address, "store",
                     records->local, "certificate", records->certificate, "key", records->key, "ca",
                     records->ca);
}

int image_context_open(struct image_context *context, const json_t *cluster,
                       const struct image_store *store, struct error *err)
{
    struct record_client *records = &context->records;
    *context = (struct image_context){.store = store, .records.timeout_ns = 5 * NSEC_PER_SEC};
    if (json_unpack((json_t *)(uintptr_t)cluster, "{s:s, s:s, s:s, s:s, s:s, s:s}", "host",
                    &context->host, "address", &context->address, "store", &records->local,
                    "certificate", &records->certificate, "key", &records->key, "ca",
                    &records->ca) != 0)
        return error_set(err, EINVAL, "the request is missing the cluster connection details");
    signal(SIGPIPE, SIG_IGN); // peers may disconnect at any time
    return tls_credentials_load(&context->credentials, tls_source(records->certificate),
                                tls_source(records->key), tls_source(records->ca), err);
}

void image_context_close(struct image_context *context)
{
    record_client_close(&context->records);
    tls_credentials_free(context->credentials);
}

void image_context_work_key(const char *digest, char key[IMAGE_WORK_KEY_SIZE])
{
    snprintf(key, IMAGE_WORK_KEY_SIZE, "cluster-%.64s", digest);
}

bool image_checksum_id(const char *checksum, char id[IMAGE_DIGEST_SIZE])
{
    struct checksum parsed;
    if (checksum_parse(checksum, &parsed) != 0)
        return false;
    snprintf(id, IMAGE_DIGEST_SIZE, "%.64s", parsed.digits);
    return true;
}

// ---- records ----

int image_records_visit(struct record_client *records, enum record_kind kind, const char *first,
                        image_record_visitor *visit, void *opaque, struct error *err)
{
    char from[RECORD_NAME_SIZE], to[RECORD_NAME_SIZE];
    snprintf(from, sizeof(from), "%.64s/", first);
    snprintf(to, sizeof(to), "%.64s%c", first, '/' + 1);
    return record_client_visit(records, kind, from, to, 0, visit, opaque, err);
}

const char *image_record_second(const struct record *record)
{
    return strchr(record->key.name, '/') + 1;
}

int image_records_write(struct record_client *records, enum record_kind kind, const char *first,
                        const char *second, const union record_value *value, uint64_t mod,
                        struct error *err)
{
    char name[RECORD_NAME_SIZE];
    struct change change;
    uint64_t revision;
    record_name_of(second ? first : "", second ? second : first, name);
    change_clear(&change);
    if (mod != IMAGE_ANY_REVISION)
        change_compare(&change, kind, name, mod);
    if (value)
        *change_put(&change, kind, name) = *value;
    else
        change_remove(&change, kind, name);
    enum change_outcome outcome = record_client_commit(records, &change, &revision, err);
    if (outcome == CHANGE_REFUSED)
        return error_set(err, ESTALE, "another host just modified the image's records");
    if (outcome == CHANGE_COMMITTED)
        return 0;
    return err->code ? -err->code : -EAGAIN;
}

struct forgetting {
    struct record_client records; // a second client, because the first is busy reading
    const char *host;
};

static int image_records_forget_one(void *opaque, const struct record *record, struct error *err)
{
    struct forgetting *forgetting = opaque;
    if (record->key.kind == RECORD_IMAGE_COPY &&
        strcmp(image_record_second(record), forgetting->host) != 0)
        return 0;
    return image_records_write(&forgetting->records, record->key.kind, record->key.name, NULL, NULL,
                               IMAGE_ANY_REVISION, err);
}

int image_records_forget_host(struct record_client *records, const char *host, struct error *err)
{
    struct forgetting forgetting = {*records, host};
    forgetting.records.client = NULL;
    int r = record_client_visit(records, RECORD_IMAGE_COPY, "", "", 0, image_records_forget_one,
                                &forgetting, err);
    if (!r)
        r = image_records_visit(records, RECORD_IMAGE_JOB, host, image_records_forget_one,
                                &forgetting, err);
    record_client_close(&forgetting.records);
    return r;
}

// ---- this host's copies ----

int image_context_read_copy(struct image_context *context, const char *digest,
                            struct image_copy_record *copy, struct error *err)
{
    char name[RECORD_NAME_SIZE];
    struct record record;
    record_name_of(digest, context->host, name);
    int r = record_client_get(&context->records, RECORD_IMAGE_COPY, name, &record, err);
    *copy = record.value.image_copy;
    return r;
}

int image_context_write_copy(struct image_context *context, const char *digest,
                             const struct image_copy_record *copy, struct error *err)
{
    union record_value value = {.image_copy = *copy};
    snprintf(value.image_copy.address, sizeof(value.image_copy.address), "%s", context->address);
    return image_records_write(&context->records, RECORD_IMAGE_COPY, digest, context->host, &value,
                               IMAGE_ANY_REVISION, err);
}

static int image_context_note_copy(void *opaque, const struct record *record, struct error *err)
{
    *(bool *)opaque = true;
    return 1;
}

int image_context_remove_copy(struct image_context *context, const char *digest, struct error *err)
{
    bool remains = false;
    int r = image_records_write(&context->records, RECORD_IMAGE_COPY, digest, context->host, NULL,
                                IMAGE_ANY_REVISION, err);
    if (!r)
        r = image_records_visit(&context->records, RECORD_IMAGE_COPY, digest,
                                image_context_note_copy, &remains, err);
    // Client hosts aren't allowed to remove the image's record. That is harmless: images without
    // copies aren't listed.
    if (!r && !remains)
        image_records_write(&context->records, RECORD_IMAGE, digest, NULL, NULL, IMAGE_ANY_REVISION,
                            &(struct error){0});
    return r;
}

static void image_context_describe_image(const struct image *image,
                                         struct cluster_image_record *about)
{
    auto_close int fd = openat(image->lock, "image.json", O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    json_auto_t *stored = fd < 0 ? NULL : json_file_read(fd, 0, NULL);
    *about = (struct cluster_image_record){.size = image->size};
    snprintf(about->checksum, sizeof(about->checksum), "%s", json_field_text(stored, "checksum"));
    snprintf(about->distribution, sizeof(about->distribution), "%s", image->distribution);
    snprintf(about->user, sizeof(about->user), "%s", image->user);
    snprintf(about->firmware, sizeof(about->firmware), "%s", firmware_names[image->firmware]);
}

// Whether this host may replace the name `present` in the image's record. An imported machine may
// not replace a name that another host has given: anybody can put a copy of a trusted image into an
// archive, as the machine's first disk.
static bool image_context_may_rename(const struct image_context *context, const struct image *image,
                                     const struct image_copy_record *copy, const char *present)
{
    struct image named = {.lock = image->lock};
    if (!*present || strcmp(present, copy->name) == 0)
        return true;
    return image_store_apply_name(context->store, image->name, &named, NULL) == 0 &&
           !*named.machine;
}

// Writes the image's record if it is missing, or if the image has got a name here. This happens
// before the list of pieces is computed, so that other hosts know the name immediately. `record`
// returns the record.
static int image_context_announce(struct image_context *context, const struct image *image,
                                  const char *name, const struct image_copy_record *copy,
                                  struct record *record, struct error *err)
{
    struct cluster_image_record *about = &record->value.image;
    int r = record_client_get(&context->records, RECORD_IMAGE, image->digest, record, err);
    const uint64_t mod = about->mod;
    // Other hosts would take the boot disk of an imported machine for the whole machine.
    const char *own = image_store_has_parts(context->store, image->name) ? "" : image->name;
    bool is_named = *own ? strcmp(own, copy->name) != 0 : *name && !about->name[0];
    if (r || (mod && !(is_named && image_context_may_rename(context, image, copy, about->name))))
        return r;
    if (!mod)
        image_context_describe_image(image, about);
    snprintf(about->name, sizeof(about->name), "%s", *own ? own : name);
    if (!copy->mod)
        r = image_context_write_copy(context, image->digest, copy, err);
    if (!r)
        r = image_records_write(&context->records, RECORD_IMAGE, image->digest, NULL,
                                &record->value, mod, err);
    return r && r != -ESTALE
               ? r
               : record_client_get(&context->records, RECORD_IMAGE, image->digest, record, err);
}

// The first published list of pieces is authoritative. Returns -EBADMSG if this host's list
// differs.
static int image_context_publish_list(struct image_context *context, const struct image *image,
                                      struct record *record, struct error *err)
{
    struct cluster_image_record *about = &record->value.image;
    char digest[IMAGE_DIGEST_SIZE];
    struct piece_list list;
    int r = piece_list_obtain(image, &list, err);
    if (r)
        return r;
    piece_list_digest(&list, digest);
    free(list.entries);
    if (about->list[0] && strcmp(about->list, digest) != 0)
        return error_set(err, EBADMSG,
                         "image %.12s differs between this host and the cluster. Remove the "
                         "incorrect copy with `ferry image rm`",
                         image->digest);
    if (about->list[0])
        return 0;
    memcpy(about->list, digest, sizeof(digest));
    about->pieces = list.count;
    return image_records_write(&context->records, RECORD_IMAGE, image->digest, NULL, &record->value,
                               about->mod, err);
}

static int image_context_publish_alone(struct image_context *context, const struct image *image,
                                       const char *name, struct error *err)
{
    struct image_copy_record copy;
    struct record record;
    int r = image_context_read_copy(context, image->digest, &copy, err);
    if (!r)
        r = image_context_announce(context, image, name, &copy, &record, err);
    if (!r && !record.value.mod)
        r = error_set(err, ESTALE, "another host just removed the image's record");
    if (!r)
        r = image_context_publish_list(context, image, &record, err);
    if (r == -EBADMSG && copy.mod)
        image_context_remove_copy(context, image->digest, &(struct error){0});
    if (r || (copy.state == IMAGE_COPY_COMPLETE && strcmp(copy.name, image->name) == 0 &&
              strcmp(copy.address, context->address) == 0))
        return r;
    copy.state = IMAGE_COPY_COMPLETE;
    snprintf(copy.name, sizeof(copy.name), "%s", image->name);
    return image_context_write_copy(context, image->digest, &copy, err);
}

int image_context_publish(struct image_context *context, const struct image *image,
                          const char *name, bool has_work, struct error *err)
{
    char key[IMAGE_WORK_KEY_SIZE];
    struct image_work work;
    if (has_work)
        return image_context_publish_alone(context, image, name, err);
    image_context_work_key(image->digest, key);
    int r = image_work_open(context->store, key, &work, NULL, NULL, err);
    if (r)
        return r;
    r = image_context_publish_alone(context, image, name, err);
    image_work_close(context->store, &work, true);
    return r;
}
