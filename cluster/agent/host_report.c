#include "cluster/agent/host_report.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/files/free_space.h"
#include "base/json_fields.h"
#include "base/text/hex.h"
#include "cluster/agent/agent_slot.h"
#include "cluster/agent/closed_ports.h"
#include "cluster/agent/host_networks.h"
#include "cluster/agent/other_cluster.h"

static bool same_about(const struct host_record *a, const struct host_record *b)
{
    return strcmp(a->address, b->address) == 0 && strcmp(a->version, b->version) == 0 &&
           a->cpus == b->cpus && a->memory == b->memory && a->client == b->client &&
           a->format == b->format && strcmp(a->certificate, b->certificate) == 0 &&
           strcmp(a->heartbeat_key, b->heartbeat_key) == 0 &&
           strcmp(a->problems, b->problems) == 0 && strcmp(a->failed_pools, b->failed_pools) == 0 &&
           strcmp(a->facts ? a->facts : "", b->facts ? b->facts : "") == 0 &&
           strcmp(a->storage ? a->storage : "", b->storage ? b->storage : "") == 0;
}

// The key stays for a whole incarnation, because hosts whose ferryd is dead can't learn a new one.
static void host_report_choose_key(const struct host_entry *entry, uint64_t incarnation,
                                   char key[HEARTBEAT_KEY_SIZE])
{
    uint8_t bytes[16];
    char text[2 * sizeof(bytes) + 1];
    if (entry && strtoul(entry->host.heartbeat_key, NULL, 10) == incarnation)
        memcpy(key, entry->host.heartbeat_key, HEARTBEAT_KEY_SIZE);
    else if (random_bytes(bytes, sizeof(bytes)) == 0)
        snprintf(key, HEARTBEAT_KEY_SIZE, "%lu:%s", incarnation,
                 hex_format(bytes, sizeof(bytes), text));
}

void host_report_commit(struct agent_driver *driver, const struct agent_self *self)
{
    const struct host_entry *entry = record_view_host(&driver->view, driver->host);
    struct change change;
    struct error err;
    uint64_t revision;
    bool known = entry && entry->host.mod;
    const bool drain_is_old =
        known && entry->host.drain_incarnation && entry->host.drain_incarnation < self->incarnation;
    const bool stays_stopped = drain_is_old && entry->host.stop_boot_id[0] &&
                               strcmp(entry->host.stop_boot_id, driver->local.boot_id) == 0;
    const bool has_booted = drain_is_old && !stays_stopped;
    if (!driver->options->about.client)
        host_report_choose_key(entry, self->incarnation, driver->options->about.heartbeat_key);
    struct host_record about = driver->options->about;
    // cppcheck-suppress nullPointerRedundantCheck ; a known host has an entry
    about.storage = driver->storage.text || !known ? driver->storage.text : entry->host.storage;
    if (known && !drain_is_old && same_about(&entry->host, &about))
        return;
    driver->busy = true;
    change_clear(&change);
    change_compare(&change, RECORD_HOST, driver->host, entry ? entry->host.mod : 0);
    struct host_record *host = &change_put(&change, RECORD_HOST, driver->host)->host;
    *host = about;
    if (known && !has_booted) {
        host->draining = entry->host.draining;
        host->drain_incarnation = entry->host.drain_incarnation;
        host->drain_revision = entry->host.drain_revision;
        host->drain_forward_ns = entry->host.drain_forward_ns;
        host->stop_incarnation = entry->host.stop_incarnation;
        host->stops_with_cluster = entry->host.stops_with_cluster;
        memcpy(host->stop_boot_id, entry->host.stop_boot_id, sizeof(host->stop_boot_id));
        host->disk_full = entry->host.disk_full;
    }
    if (stays_stopped)
        host->drain_incarnation = host->stop_incarnation = self->incarnation;
    if (record_client_commit(&driver->records, &change, &revision, &err) == CHANGE_COMMITTED)
        record_view_apply(&driver->view, &change, revision);
}

// The store's log has space reserved, so it can continue for a long time on a disk that is too full
// for logs, images and certificates. A client host has no such log at all.
static bool host_report_disk_is_full(const char *path)
{
    enum { ENOUGH_BYTES = 64 << 20 };
    struct free_space space;
    free_space_measure(-1, path, &space); // without a size, the disk doesn't count as full
    return space.available < MIN(space.size / 100, ENOUGH_BYTES) || !space.files_available;
}

void host_report_prepare(struct agent_driver *driver)
{
    uint64_t now = clock_boottime_ns();
    driver->pools.host = driver->host;
    bool measured = driver->pools.process.pid;
    host_pools_poll(&driver->pools, &driver->view, driver->options->facts);
    if (measured && !driver->pools.process.pid)
        driver->facts_at = 0; // the free space has changed
    if (driver->storage.version != driver->storage.polled_version)
        driver->facts_at = 0; // a pool may have lost its marker
    host_storage_poll(&driver->storage, record_view_host(&driver->view, driver->host),
                      driver->options->facts);
    if (driver->facts_at && now - driver->facts_at < HOST_REPORT_NS)
        return;
    driver->facts_at = now;
    atomic_store(&driver->lease->data_full, host_report_disk_is_full(driver->lease->data));
    json_auto_t *with_pools = host_pools_add(&driver->pools, driver->options->facts);
    host_storage_add_errors(&driver->storage, with_pools);
    host_pools_list_failed(with_pools, driver->options->about.failed_pools);
    json_auto_t *clusters = other_cluster_names(driver->clusters);
    if (json_array_size(clusters)) // a restored cluster must query these clusters
        json_object_set(with_pools, "clusters", clusters);
    json_auto_t *whole = host_networks_add(with_pools);
    network_driver_add_facts(&driver->networks, whole);
    closed_ports_add_facts(driver, whole);
    if (driver->replica_port)
        json_field_set_number(whole, "replica_port", driver->replica_port);
    for (const struct agent_slot *slot = driver->slots; slot; slot = slot->next)
        if (slot->is_orphan)
            json_object_set_new(whole, "orphan", json_string(slot->uuid));
    char *facts = json_dumps(whole, JSON_COMPACT | JSON_SORT_KEYS);
    if (facts) {
        free(driver->options->about.facts);
        driver->options->about.facts = facts;
    }
}

// A new network gets its description a moment after its directory, so the facts are read twice.
bool host_report_is_old(const struct agent_driver *driver)
{
    uint64_t age = clock_boottime_ns() - driver->facts_at;
    return age >= HOST_REPORT_NS && host_networks_unchanged_ns() < age + HOST_REPORT_NS;
}
