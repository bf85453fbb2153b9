#include "cluster/agent/outbound.h"

#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/agent/agent_driver.h"
#include "cluster/agent/other_cluster.h"
#include "cluster/records/usage.h"
#include "vmm/config/machine_spec.h"

enum {
    PUMPS = 4, // control, data, questions, and one connection that is closing
    POLL_MS = 100,
    ASK_MS = 1000,
    TRY_SECONDS = 30, // time limit for making or withdrawing the offer
};

struct outbound_pump {
    struct outbound *outbound;
    struct migration_record migration;
    pthread_t thread;
    int fd;
    bool started;
};

struct outbound {
    char uuid[UUID_TEXT_SIZE], socket[PATH_MAX];
    struct migration_record migration; // as last read from the store
    char ticket[UUID_TEXT_SIZE];       // "": the offer has no answer yet
    struct record_client records;
    struct record_view view;
    uint64_t seen;
    struct other_cluster other;
    enum outbound_action action;
    uint64_t action_since; // when `action` last changed (CLOCK_BOOTTIME)
    bool has_warned;
    int listener, stop;
    pthread_t thread;
    atomic_bool finished;
    struct outbound_pump pumps[PUMPS];
};

static void outbound_commit(struct outbound *d, struct change *change)
{
    struct error err;
    uint64_t revision;
    d->view.time_ms = record_client_time_ms(&d->records);
    usage_follow(&d->view, change, NULL);
    record_client_commit(&d->records, change, &revision, &err); // the next read shows the outcome
}

static bool outbound_is_overdue(const struct outbound *d)
{
    return clock_boottime_ns() - d->action_since > TRY_SECONDS * NSEC_PER_SEC;
}

// Whether the refusal is final. A cluster is "busy" while it removes the machine's old records, and
// says "in-use" while its store doesn't answer.
static bool outbound_is_refused(const struct error *err)
{
    return err->code == EREMOTEIO
               ? !error_is(err, "busy") && !error_is(err, "in-use")
               : err->code == ENOENT || err->code == EACCES || err->code == EPROTO;
}

// ---- the offer ----

// Returns the offer. It includes the disks' sizes, which the other cluster needs for its quotas.
static json_t *outbound_describe(const struct machine_entry *entry)
{
    auto_spec struct machine_spec spec = {0};
    machine_spec_parse(&spec, entry->machine.config_text, NULL);
    const char *sizes = entry->owner.usage.disks;
    json_decrefp(&spec.image);
    for (unsigned i = 0; i < spec.config.disk_count; i++) {
        struct disk_config *disk = &spec.config.disks[i];
        char *end;
        const uint64_t size = strtoull(sizes, &end, 10) << 20;
        disk->size = disk->read_only ? 0 : size;
        sizes = end;
    }
    return json_pack("{s:s, s:s, s:s, s:I, s:I, s:s, s:o}", "name", entry->machine.name, "uuid",
                     entry->uuid, "migration", entry->owner.migration.id, "epoch",
                     (json_int_t)entry->owner.epoch, "order", (json_int_t)entry->owner.mod,
                     "restart", cluster_restart_name(entry->machine.restart), "description",
                     machine_spec_to_json(&spec));
}

// Returns the other cluster's state of the offer, or NULL with a message.
static json_t *outbound_ask_for_receiver(struct outbound *d, const struct machine_entry *entry,
                                         struct error *err)
{
    const char *to = d->migration.target;
    if (!d->ticket[0]) {
        json_auto_t *result =
            other_cluster_call(&d->other, to, "arrival.offer", outbound_describe(entry), err);
        if (!result)
            return NULL;
        snprintf(d->ticket, sizeof(d->ticket), "%s", json_field_text(result, "ticket"));
    }
    return other_cluster_call(&d->other, to, "arrival.show",
                              json_pack("{s:s, s:s}", "name", d->uuid, "ticket", d->ticket), err);
}

static void outbound_offer(struct outbound *d, const struct machine_entry *entry)
{
    struct change change;
    struct error err = {0};
    json_auto_t *state = outbound_ask_for_receiver(d, entry, &err);
    const char *address = json_field_text(state, "address");
    change_clear(&change);
    if (address[0])
        outbound_accept(entry, d->ticket, address, json_field_text(state, "token"), &change);
    else if (outbound_is_refused(&err) || outbound_is_overdue(d))
        outbound_abort(entry,
                       state ? "no destination host started receiving the machine" : err.message,
                       &change);
    if (change.put_count)
        outbound_commit(d, &change);
}

// Returns true once the offer is withdrawn.
static bool outbound_withdraw(struct outbound *d)
{
    struct error err = {0};
    json_auto_t *result = other_cluster_call(
        &d->other, d->migration.target, "arrival.withdraw",
        json_pack("{s:s, s:s}", "name", d->uuid, "migration", d->migration.id), &err);
    if (!result && !outbound_is_refused(&err) && !outbound_is_overdue(d))
        return false;
    if (!result && (d->ticket[0] || d->migration.ticket[0]))
        log_warning("machine %s: an incomplete copy may remain in '%s' until you migrate again or "
                    "run `ferry vm delete` there: %s",
                    d->uuid, d->migration.target, err.message);
    return true;
}

// ---- the decision ----

static void outbound_ask(struct outbound *d, const struct machine_entry *entry)
{
    struct change change;
    struct error reason = {0};
    enum cross_cluster_decision decision = other_cluster_ask(&d->other, entry, &reason);
    change_clear(&change);
    if (outbound_settle(entry, decision, reason.message, &change))
        outbound_commit(d, &change);
    else if (!d->has_warned)
        log_warning("machine %s: paused until '%s' reports which cluster owns it: %s", d->uuid,
                    d->migration.target, reason.message);
    d->has_warned = d->has_warned || decision == DECISION_UNKNOWN;
}

// ---- the machine's connections ----

static void *outbound_pump_main(void *opaque)
{
    struct outbound_pump *pump = opaque;
    const struct outbound *d = pump->outbound;
    struct other_cluster other = {.clusters = d->other.clusters};
    struct error err;
    if (other_cluster_open(&other, pump->migration.target, &err) ||
        other_cluster_pump(&other, d->uuid, &pump->migration, pump->fd, d->stop, &err))
        log_warning("machine %s: cannot connect to '%s': %s", d->uuid, pump->migration.target,
                    err.message);
    other_cluster_close(&other);
    close(pump->fd);
    return NULL;
}

static void outbound_accept_connection(struct outbound *d)
{
    int fd = local_socket_accept(d->listener);
    for (unsigned i = 0; fd >= 0 && i < PUMPS; i++) {
        struct outbound_pump *pump = &d->pumps[i];
        if (pump->started && pthread_tryjoin_np(pump->thread, NULL) != 0)
            continue;
        *pump = (struct outbound_pump){.outbound = d, .migration = d->migration, .fd = fd};
        pump->started = pthread_create(&pump->thread, NULL, outbound_pump_main, pump) == 0;
        if (pump->started)
            return;
    }
    if (fd >= 0)
        close(fd);
}

// ---- the thread ----

// Returns true if nothing is left to do.
static bool outbound_advance(struct outbound *d)
{
    struct error err;
    if (record_client_read_machine(&d->records, d->uuid, &d->view, &err) ||
        d->view.revision < d->seen)
        return false;
    d->seen = d->view.revision;
    const struct machine_entry *entry = record_view_machine(&d->view, d->uuid);
    enum outbound_action action = outbound_step(entry, d->migration.id);
    bool is_new = action != d->action;
    if (is_new)
        d->action_since = clock_boottime_ns();
    d->action = action;
    if (action == OUTBOUND_WITHDRAW)
        return outbound_withdraw(d);
    d->migration = entry->owner.migration;
    if (action == OUTBOUND_OFFER)
        outbound_offer(d, entry);
    // Skip the first round, so that the arbiter asks first. Recording the decision may terminate
    // the machine's process, which needs a moment after the arbiter's answer to send COMMIT.
    if (action == OUTBOUND_ASK && !is_new)
        outbound_ask(d, entry);
    return action == OUTBOUND_OVER;
}

static void *outbound_main(void *opaque)
{
    struct outbound *d = opaque;
    struct pollfd fds[] = {{.fd = d->stop, .events = POLLIN},
                           {.fd = d->listener, .events = POLLIN}};
    while (!fds[0].revents && !outbound_advance(d)) {
        if (fds[1].revents)
            outbound_accept_connection(d);
        poll(fds, 2,
             d->action == OUTBOUND_ASK || d->action == OUTBOUND_WITHDRAW ? ASK_MS : POLL_MS);
    }
    atomic_store(&d->finished, true);
    return NULL;
}

static void outbound_release(struct outbound *d)
{
    if (d->listener >= 0) {
        close(d->listener);
        unlink(d->socket);
    }
    if (d->stop >= 0)
        close(d->stop);
    other_cluster_close(&d->other);
    record_client_close(&d->records);
    record_view_free(&d->view);
    free(d);
}

static struct outbound *outbound_start(const struct machine_entry *entry,
                                       const struct agent_driver *driver, struct error *err)
{
    struct outbound *d = calloc(1, sizeof(*d));
    if (!d) {
        error_set(err, ENOMEM, "out of memory");
        return NULL;
    }
    memcpy(d->uuid, entry->uuid, sizeof(d->uuid));
    // If the path is too long, listening fails.
    local_outbound_path(&driver->local, d->uuid, d->socket);
    d->migration = entry->owner.migration;
    d->records = driver->records;
    d->records.client = NULL;
    d->seen = driver->view.revision;
    d->other.clusters = driver->clusters;
    record_view_init(&d->view);
    d->stop = eventfd(0, EFD_CLOEXEC);
    d->listener = d->stop < 0 ? error_set_errno(err, errno, "cannot create an eventfd")
                              : local_socket_listen(d->socket, err);
    int r = d->listener < 0 ? 0 : pthread_create(&d->thread, NULL, outbound_main, d);
    if (r)
        error_set_errno(err, r, "cannot start a thread");
    if (d->listener >= 0 && !r)
        return d;
    outbound_release(d);
    return NULL;
}

void outbound_stop(struct outbound_slot *slot)
{
    struct outbound *d = slot->running;
    if (!d)
        return;
    eventfd_write(d->stop, 1);
    pthread_join(d->thread, NULL);
    for (unsigned i = 0; i < PUMPS; i++)
        if (d->pumps[i].started)
            pthread_join(d->pumps[i].thread, NULL);
    outbound_release(d);
    slot->running = NULL;
}

bool outbound_follow(struct outbound_slot *slot, const struct agent_driver *driver,
                     const struct machine_entry *entry)
{
    const struct owner_record *owner = entry ? &entry->owner : NULL;
    bool is_new = owner && host_is_cluster(owner->migration.target) &&
                  strcmp(owner->migration.id, slot->id) != 0 &&
                  strcmp(owner_responsible_host(owner), driver->host) == 0;
    if (slot->running && (is_new || atomic_load(&slot->running->finished)))
        outbound_stop(slot);
    if (!is_new)
        return false;
    struct error err;
    slot->running = outbound_start(entry, driver, &err);
    if (!slot->running) {
        log_warning("machine %s: cannot continue the migration: %s", entry->uuid, err.message);
        return false;
    }
    memcpy(slot->id, owner->migration.id, sizeof(slot->id));
    return owner->migration.ticket[0] && !migration_is_under_way(owner);
}
