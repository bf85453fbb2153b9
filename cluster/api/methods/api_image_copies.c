// image.copies, image.spread, image.import, image.remove, image.peers: the images that hosts get
// from each other (docs/internals/images.md)
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/images/image_context.h"
#include "cluster/images/image_wire.h"
#include "cluster/records/networks.h"
#include "cluster/worker/cluster_machine.h"
#include "host/images/catalogue.h"
#include "host/images/pieces.h"
#include "host/images/verify/checksum_file.h"

enum {
    NEAR_LIMIT = 32, // most holders that placement prefers; with more, all hosts are equally good
    PEERS_SECONDS = 8,
};

// ---- the list ----

struct image_listing {
    json_t *images; // by digest, or by checksum ID until the image is downloaded
    json_t *ids;    // the same objects by checksum ID (image_checksum_id())
    json_t *names;  // maps each name to the image that has it
};

static json_t *image_listing_add(struct image_listing *listing, const char *digest,
                                 const struct cluster_image_record *about)
{
    struct image_version version = {.firmware = firmware_find(about->firmware)};
    snprintf(version.name, sizeof(version.name), "%.*s", about->name[0] ? 64 : 12,
             about->name[0] ? about->name : digest);
    snprintf(version.checksum, sizeof(version.checksum), "sha256:%.64s", digest);
    snprintf(version.user, sizeof(version.user), "%s", about->user);
    char id[IMAGE_DIGEST_SIZE] = "";
    image_checksum_id(about->checksum, id);
    json_t *image = json_from_fields(
        (const struct json_field[]){{"name", json_string(about->name)},
                                    {"digest", json_string(digest)},
                                    {"checksum_id", json_string(id)},
                                    {"size", json_integer((json_int_t)about->size)},
                                    {"pieces", json_integer(about->pieces)},
                                    {"revision", json_integer((json_int_t)about->mod)},
                                    {"version", cluster_machine_image_json(&version)},
                                    {"holders", json_array()},
                                    {"pending", json_array()},
                                    {"faults", json_array()},
                                    {0}});
    if (id[0])
        json_object_set(listing->ids, id, image);
    return json_object_set_new(listing->images, digest, image) ? NULL : image;
}

static int image_listing_take_image(void *opaque, const struct record *record, struct error *err)
{
    image_listing_add(opaque, record->key.name, &record->value.image);
    return 0;
}

static json_t *image_listing_find(const struct image_listing *listing, const char *id)
{
    json_t *image = json_object_get(listing->images, id);
    return image ? image : json_object_get(listing->ids, id);
}

static void image_add_fault(json_t *image, const char *host, const char *kind, const char *text)
{
    json_array_append_new(json_object_get(image, "faults"),
                          json_pack("{s:s, s:s, s:s}", "host", host, "kind", kind, "text", text));
}

static int image_listing_take_copy(void *opaque, const struct record *record, struct error *err)
{
    const struct image_copy_record *copy = &record->value.image_copy;
    const char *host = image_record_second(record);
    char digest[IMAGE_DIGEST_SIZE];
    snprintf(digest, sizeof(digest), "%.64s", record->key.name);
    json_t *image = json_object_get(((struct image_listing *)opaque)->images, digest);
    json_array_append_new(
        json_object_get(image, copy->state == IMAGE_COPY_COMPLETE ? "holders" : "pending"),
        json_string(host));
    if (copy->dropped[0])
        image_add_fault(image, host, "dropped", copy->dropped);
    return 0;
}

static int image_listing_take_job(void *opaque, const struct record *record, struct error *err)
{
    const struct image_job_record *job = &record->value.image_job;
    const char *id = image_record_second(record);
    json_t *image = image_listing_find(opaque, id);
    char host[NAME_LIMIT + 1];
    snprintf(host, sizeof(host), "%.*s", (int)(id - record->key.name - 1), record->key.name);
    if (!image) { // no host has downloaded it yet
        json_auto_t *version = job->version ? json_loads(job->version, 0, NULL) : NULL;
        const char *name = json_string_value(json_object_get(version, "name"));
        struct cluster_image_record about = {0};
        snprintf(about.name, sizeof(about.name), "%s", name ? name : "");
        image = image_listing_add(opaque, id, &about);
        json_object_set(image, "version", version);
    }
    if (job->reason[0])
        image_add_fault(image, host, "failed", job->reason);
    else if (!json_list_has(json_object_get(image, "pending"), host))
        json_array_append_new(json_object_get(image, "pending"), json_string(host));
    return 0;
}

// Of several images with one name, the one that got it last keeps it.
static void image_listing_settle_name(const struct image_listing *listing, json_t *image)
{
    const char *name = json_string_value(json_object_get(image, "name"));
    json_t *other = json_object_get(listing->names, name);
    bool wins = !other || json_integer_value(json_object_get(other, "revision")) <
                              json_integer_value(json_object_get(image, "revision"));
    if (wins)
        json_object_set(listing->names, name, image);
    if (other)
        json_object_set_new(wins ? other : image, "name", json_string(""));
}

int api_image_read_copies(struct api_call *call, json_t **images)
{
    json_auto_t *all = json_object(), *ids = json_object(), *names = json_object();
    struct image_listing listing = {all, ids, names};
    struct record_client *records = &call->records;
    const char *digest;
    json_t *image;
    int r = record_client_visit(records, RECORD_IMAGE, "", "", 0, image_listing_take_image,
                                &listing, &call->err);
    if (!r)
        r = record_client_visit(records, RECORD_IMAGE_COPY, "", "", 0, image_listing_take_copy,
                                &listing, &call->err);
    if (!r)
        r = record_client_visit(records, RECORD_IMAGE_JOB, "", "", 0, image_listing_take_job,
                                &listing, &call->err);
    *images = r ? NULL : json_array();
    json_object_foreach (r ? NULL : all, digest, image) {
        if (!json_array_size(json_object_get(image, "holders")) &&
            !json_array_size(json_object_get(image, "pending")) &&
            !json_array_size(json_object_get(image, "faults")))
            continue;
        image_listing_settle_name(&listing, image);
        json_array_append(*images, image);
    }
    return r;
}

int api_image_copies(struct api_call *call)
{
    json_t *images;
    int r = api_image_read_copies(call, &images);
    if (!r)
        call->result = json_pack("{s:o}", "images", images);
    return r;
}

// Returns the image that the parameter "name" means, or NULL with an error.
static json_t *api_image_find(struct api_call *call)
{
    json_auto_t *images = NULL;
    if (api_image_read_copies(call, &images))
        return NULL;
    const json_t *image = cluster_machine_find_image(images, api_text(call, "name"));
    if (!image)
        error_refuse(
            &call->err, "not-found", ENOENT,
            "image '%s' not found on any host. To list images, run: ferry image ls --cluster",
            api_text(call, "name"));
    return json_incref((json_t *)(uintptr_t)image);
}

// ---- placement ----

struct holder_search {
    const char *checksum;
    char digest[IMAGE_DIGEST_SIZE];
    json_t *hosts;
};

static int holder_search_take(void *opaque, const struct record *record, struct error *err)
{
    struct holder_search *search = opaque;
    if (record->key.kind == RECORD_IMAGE) {
        if (strcmp(record->value.image.checksum, search->checksum) == 0)
            snprintf(search->digest, sizeof(search->digest), "%.64s", record->key.name);
    } else if (record->value.image_copy.state == IMAGE_COPY_COMPLETE) {
        json_array_append_new(search->hosts, json_string(image_record_second(record)));
    }
    return json_array_size(search->hosts) > NEAR_LIMIT;
}

void api_image_add_holders(struct api_call *call, json_t *image)
{
    json_auto_t *hosts = json_array();
    struct holder_search search = {
        .checksum = json_string_value(json_object_get(image, "checksum")), .hosts = hosts};
    struct error err = {0};
    json_object_del(image, "near");
    if (!search.checksum || !image_checksum_id(search.checksum, search.digest) ||
        record_client_visit(&call->records, RECORD_IMAGE, "", "", 0, holder_search_take, &search,
                            &err))
        return;
    image_records_visit(&call->records, RECORD_IMAGE_COPY, search.digest, holder_search_take,
                        &search, &err);
    if (json_array_size(hosts) && json_array_size(hosts) <= NEAR_LIMIT)
        json_object_set(image, "near", hosts);
}

// ---- orders ----

// Writes an image job for each host, several in each transaction. `version` is NULL for a removal.
static int api_image_add_jobs(struct api_call *call, const json_t *hosts, const char *id,
                              const json_t *version)
{
    auto_free char *text = version ? json_dumps(version, JSON_COMPACT) : NULL;
    char name[RECORD_NAME_SIZE];
    struct change change;
    uint64_t revision;
    if (version && !text)
        return error_set(&call->err, ENOMEM, "out of memory");
    change_clear(&change);
    for (size_t i = 0; i < json_array_size(hosts); i++) {
        record_name_of(json_string_value(json_array_get(hosts, i)), id, name);
        change_put(&change, RECORD_IMAGE_JOB, name)->image_job.version = text;
        if (change.put_count < CHANGE_PUTS && i + 1 < json_array_size(hosts))
            continue;
        if (record_client_commit(&call->records, &change, &revision, &call->err) !=
            CHANGE_COMMITTED)
            return -call->err.code;
        change_clear(&change);
    }
    call->result = json_pack("{s:s, s:O}", "digest", id, "hosts", hosts);
    return 0;
}

static bool api_image_host_has_labels(const struct host_entry *host, const json_t *labels)
{
    json_auto_t *facts = networks_facts_of(host);
    const json_t *label;
    size_t i;
    json_array_foreach (labels, i, label) {
        if (!json_list_has(json_object_get(facts, "labels"), json_string_value(label)))
            return false;
    }
    return true;
}

// Chooses the hosts that the parameters name. Without names, chooses all live hosts that support
// image jobs.
static int api_image_choose_hosts(struct api_call *call, json_t *chosen)
{
    const json_t *named = json_object_get(call->params, "hosts"), *name;
    size_t i;
    json_array_foreach (named, i, name) {
        const struct host_entry *host = record_view_host(&call->view, json_string_value(name));
        if (!host || !host->host.mod)
            return api_refuse_host(call, json_string_value(name));
    }
    for (i = 0; i < call->view.host_count; i++) {
        const struct host_entry *host = &call->view.hosts[i];
        if (host->host.mod &&
            (json_array_size(named) ? json_list_has(named, host->name) : !host->status.fenced) &&
            api_image_host_has_labels(host, json_object_get(call->params, "host_labels")))
            json_array_append_new(chosen, json_string(host->name));
    }
    return json_array_size(chosen)
               ? 0
               : error_set(&call->err, EINVAL,
                           "no host matches these labels. To list hosts, run: ferry cluster hosts");
}

static int api_image_check_tls(struct api_call *call)
{
    return call->api->records.ca
               ? 0
               : error_set(&call->err, ENOTSUP,
                           "hosts can't share images in a cluster without certificates. Run `ferry "
                           "image pull` on each host instead");
}

int api_image_spread(struct api_call *call)
{
    json_auto_t *hosts = json_array(), *version = NULL;
    char id[IMAGE_DIGEST_SIZE];
    int r = api_image_check_tls(call);
    if (!r)
        r = api_image_find_version(call, api_text(call, "name"), &version);
    if (!r)
        r = api_read_hosts(call);
    if (!r)
        r = api_image_choose_hosts(call, hosts);
    const char *checksum = json_string_value(json_object_get(version, "checksum"));
    if (!r && (!checksum || !image_checksum_id(checksum, id)))
        r = error_set(&call->err, EINVAL, "image '%s' has no checksum", api_text(call, "name"));
    return r ? r : api_image_add_jobs(call, hosts, id, version);
}

static int api_image_check_address(const char *url, bool *is_http, struct error *err)
{
    *is_http = strncmp(url, "http://", 7) == 0;
    if (!*is_http && strncmp(url, "https://", 8) != 0)
        return error_set(err, EINVAL, "\"url\" must start with https:// or http://");
    const char *server = strstr(url, "//") + 2;
    if (memchr(server, '@', strcspn(server, "/")))
        return error_set(err, EINVAL,
                         "the URL is visible to other users and must not contain a password");
    for (const char *at = url; *at; at++)
        if (*at <= ' ' || *at > '~')
            return error_set(
                err, EINVAL,
                "spaces and special characters in \"url\" must be percent-encoded (%%XX)");
    return 0;
}

// The checksum is required, so that a caller can't use a host to fetch unknown data from that
// host's network.
static int api_image_read_import(struct api_call *call, struct image_version *version)
{
    const char *name = api_text(call, "name"), *url = api_text(call, "url");
    char published[IMAGE_NAME_SIZE];
    struct checksum checksum;
    if (!image_name_is_valid(name))
        return error_set(&call->err, EINVAL, "invalid image name '%s' (examples: mine, mine:2)",
                         name);
    const int is_published = catalogue_find_name(name, published, &call->err);
    if (is_published < 0)
        return is_published;
    if (is_published)
        return error_set(&call->err, EINVAL,
                         "image '%s' already exists in the catalog. Choose a different name", name);
    if (checksum_parse(api_text(call, "checksum"), &checksum) != 0)
        return error_set(&call->err, EINVAL, "\"checksum\" must be sha256:HEX or sha512:HEX");
    snprintf(version->name, sizeof(version->name), "%s", name);
    snprintf(version->url, sizeof(version->url), "%s", url);
    snprintf(version->checksum, sizeof(version->checksum), "%s:%s",
             checksum.kind == CHECKSUM_SHA512 ? "sha512" : "sha256", checksum.digits);
    return api_image_check_address(url, &version->http, &call->err);
}

// An import never reassigns a name: tenants would get different contents under that name, and an
// image that has a name can't get a second name. An import that has failed doesn't count.
static int api_image_check_name(struct api_call *call, const char *name, const char *id)
{
    json_auto_t *images = NULL;
    const json_t *image;
    size_t i;
    int r = api_image_read_copies(call, &images);
    json_array_foreach (images, i, image) {
        const char *its_name = json_field_text(image, "name");
        const bool is_same = strcmp(json_field_text(image, "digest"), id) == 0 ||
                             strcmp(json_field_text(image, "checksum_id"), id) == 0;
        if (r || !*its_name || is_same == (strcmp(its_name, name) == 0) ||
            (!json_array_size(json_object_get(image, "holders")) &&
             !json_array_size(json_object_get(image, "pending"))))
            continue;
        r = is_same ? error_set(&call->err, EEXIST,
                                "this image already exists in the cluster as '%s'", its_name)
                    : error_set(&call->err, EEXIST,
                                "an image with this name already exists. Remove it first or choose "
                                "a different name");
    }
    return r;
}

// An image of the catalog changes from time to time. Accepts only the version that the cluster
// has, or the publisher's current version.
static int api_image_check_published(struct api_call *call, const char *name, const char *id)
{
    json_auto_t *images = NULL, *present = NULL;
    char present_id[IMAGE_DIGEST_SIZE];
    if (api_image_read_copies(call, &images))
        return -call->err.code;
    const json_t *known = cluster_machine_find_image(images, name);
    if (strcmp(json_field_text(known, "digest"), id) == 0 ||
        strcmp(json_field_text(known, "checksum_id"), id) == 0)
        return 0;
    if (api_image_find_version(call, name, &present))
        return -call->err.code;
    if (image_checksum_id(json_field_text(present, "checksum"), present_id) &&
        strcmp(present_id, id) == 0)
        return 0;
    return error_set(
        &call->err, EEXIST,
        "this name is used by a catalog image with a different checksum. Choose another name");
}

int api_image_check_version(struct api_call *call, const json_t *version)
{
    const char *name = json_field_text(version, "name");
    char id[IMAGE_DIGEST_SIZE], published[IMAGE_NAME_SIZE];
    // Without a URL, no host stores the image under this name. With the parameter "image", ferryd
    // has looked up the version itself. Neither case needs a check.
    if (!json_field_text(version, "url")[0] || api_text(call, "image"))
        return 0;
    if (!image_checksum_id(json_field_text(version, "checksum"), id))
        return error_set(&call->err, EINVAL, "image '%.64s' has no valid checksum", name);
    // A local user of a member host is trusted: its command has just asked the publisher, and it
    // could modify the image store anyway.
    int r = catalogue_find_name(name, published, &call->err);
    if (r == 0)
        r = api_image_check_name(call, name, id);
    else if (r > 0)
        r = api_trust_level(call) == TRUST_LOCAL ? 0 : api_image_check_published(call, name, id);
    if (r == -EEXIST)
        call->err.answer = "exists";
    return r ? error_prefix(&call->err, "cannot use image '%.64s'", name) : 0;
}

int api_image_import(struct api_call *call)
{
    struct image_version version = {0};
    json_auto_t *hosts = json_array();
    char id[IMAGE_DIGEST_SIZE] = "";
    int r = api_image_check_tls(call);
    if (!r)
        r = api_image_read_import(call, &version);
    image_checksum_id(version.checksum, id);
    if (!r)
        r = api_image_check_name(call, version.name, id);
    if (!r)
        r = api_read_hosts(call);
    if (!r)
        r = api_image_choose_hosts(call, hosts);
    while (!json_array_size(json_object_get(call->params, "hosts")) && json_array_size(hosts) > 1)
        json_array_remove(hosts, json_array_size(hosts) - 1);
    json_auto_t *wanted = r ? NULL : cluster_machine_image_json(&version);
    return r ? r : api_image_add_jobs(call, hosts, id, wanted);
}

// Adds the hosts that have the image, are getting it, or have failed to.
static void api_image_list_hosts(const json_t *image, json_t *hosts)
{
    static const char *const lists[] = {"pending", "holders", "faults"};
    const json_t *one;
    size_t i;
    for (size_t k = 0; k < sizeof(lists) / sizeof(lists[0]); k++) {
        json_array_foreach (json_object_get(image, lists[k]), i, one) {
            const char *host =
                json_string_value(json_is_object(one) ? json_object_get(one, "host") : one);
            if (!json_list_has(hosts, host))
                json_array_append_new(hosts, json_string(host));
        }
    }
}

int api_image_remove(struct api_call *call)
{
    json_auto_t *image = api_image_find(call), *all = json_array(), *hosts = json_array();
    const json_t *named = json_object_get(call->params, "hosts"), *host;
    size_t i;
    int r = 0;
    if (!image)
        return -call->err.code;
    const char *digest = json_string_value(json_object_get(image, "digest"));
    api_image_list_hosts(image, all);
    json_array_foreach (named, i, host) {
        if (!json_list_has(all, json_string_value(host)))
            return error_refuse(&call->err, "not-found", ENOENT, "image not found on host '%s'",
                                json_string_value(host));
    }
    const char *id = json_string_value(json_object_get(image, "checksum_id"));
    // A job to fetch the image may be keyed by its published checksum.
    bool has_id = id[0] && strcmp(id, digest) != 0;
    json_array_foreach (all, i, host) {
        if (r || (json_array_size(named) && !json_list_has(named, json_string_value(host))))
            continue;
        json_array_append(hosts, (json_t *)(uintptr_t)host);
        if (has_id)
            r = image_records_write(&call->records, RECORD_IMAGE_JOB, json_string_value(host), id,
                                    NULL, IMAGE_ANY_REVISION, &call->err);
    }
    return r ? r : api_image_add_jobs(call, hosts, digest, NULL);
}

// ---- peers ----

// Copies only the known fields of a host's answer.
static void api_image_take_transfer(json_t *peer, const json_t *transfer)
{
    static const char *const numbers[] = {"pieces", "resumed", "duration_ms"};
    const json_t *source;
    size_t i;
    for (i = 0; i < sizeof(numbers) / sizeof(numbers[0]); i++)
        if (json_is_integer(json_object_get(transfer, numbers[i])))
            json_object_set(peer, numbers[i], json_object_get(transfer, numbers[i]));
    json_array_foreach (json_object_get(transfer, "sources"), i, source) {
        json_array_append_new(
            json_object_get(peer, "sources"),
            json_pack("{s:s, s:s, s:I}", "host", json_string_value(json_object_get(source, "host")),
                      "state", json_string_value(json_object_get(source, "state")), "bytes",
                      json_integer_value(json_object_get(source, "bytes"))));
    }
}

// Asks a host how it has received the image. `tls` is NULL if there is no time left to ask.
static json_t *api_image_ask_peer(const struct api_call *call, const struct tls_credentials *tls,
                                  const json_t *image, const char *name)
{
    const struct host_entry *host = record_view_host(&call->view, name);
    const bool is_seed = json_list_has(json_object_get(image, "holders"), name);
    struct error err = {0};
    json_auto_t *status = NULL;
    if (!host || host->status.fenced)
        error_set(&err, EHOSTDOWN, "the host is dead");
    else if (!tls)
        error_set(&err, ETIMEDOUT,
                  "skipped because other hosts took too long. Query this host by name");
    else
        status = image_wire_ask_status(tls, name, host->host.address,
                                       json_string_value(json_object_get(image, "digest")), &err);
    const json_t *transfer = json_object_get(status, "transfer");
    json_t *peer = json_from_fields((const struct json_field[]){
        {"host", json_string(name)},
        {"role", json_string(is_seed    ? "seed"
                             : transfer ? "leecher"
                                        : "waiting")},
        {"pieces", is_seed ? json_incref(json_object_get(image, "pieces")) : json_integer(0)},
        {"resumed", json_integer(0)},
        {"duration_ms", json_integer(0)},
        {"sources", json_array()},
        {"error", json_string(err.message)},
        {0}});
    api_image_take_transfer(peer, transfer);
    return peer;
}

int api_image_peers(struct api_call *call)
{
    const uint64_t deadline = clock_monotonic_ns() + PEERS_SECONDS * NSEC_PER_SEC;
    const struct record_client *files = &call->api->records;
    const char *only = api_text(call, "host");
    struct tls_credentials *tls = NULL;
    json_auto_t *hosts = json_array();
    json_auto_t *image = api_image_check_tls(call) ? NULL : api_image_find(call);
    const json_t *host;
    size_t i;
    if (!image || api_read_hosts(call) ||
        tls_credentials_load(&tls, tls_source(files->certificate), tls_source(files->key),
                             tls_source(files->ca), &call->err))
        return -call->err.code;
    json_t *peers = json_array();
    api_image_list_hosts(image, hosts);
    json_array_foreach (hosts, i, host) {
        if (!only || strcmp(only, json_string_value(host)) == 0)
            json_array_append_new(
                peers, api_image_ask_peer(call, clock_monotonic_ns() < deadline ? tls : NULL, image,
                                          json_string_value(host)));
    }
    tls_credentials_free(tls);
    call->result =
        json_pack("{s:O, s:O, s:O, s:i, s:o}", "name", json_object_get(image, "name"), "digest",
                  json_object_get(image, "digest"), "pieces", json_object_get(image, "pieces"),
                  "piece_size", PIECE_SIZE, "peers", peers);
    return 0;
}
