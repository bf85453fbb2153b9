// Finds the events of domains. inotify says which machine to compare with its last known state, and
// running machines report the rest themselves.
#include <errno.h>
#include <signal.h>
#include <sys/inotify.h>
#include <sys/socket.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/files/data_dir.h"
#include "base/log.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "programs/libvirt/domains/events.h"

enum { DEFINED, UNDEFINED, STARTED, SUSPENDED, RESUMED, STOPPED, SHUTDOWN };
enum { DEFINED_AGAIN = 1, SHUTDOWN_BY_GUEST = 1, STOPPED_BY_SAVE = 4 };
enum { RETRY_MS = 200, EVENTS_PER_TURN = 64 };
enum { IN_RUNTIME, IN_DATA, PLACES, CHANGES = IN_CREATE | IN_DELETE | IN_MOVED_TO | IN_ONLYDIR };

struct watched {
    char machine[NAME_LIMIT + 1];
    int watches[PLACES];
    struct domain_event subject;   // has the domain's name, UUID and ID
    json_t *definition;            // NULL: the domain isn't persistent
    json_t *end;                   // the last exit.json
    struct control_client *client; // subscribed to the machine's events
    const struct domain_end *stop; // the reason that the machine has reported
    bool is_stale, has_events;
    bool is_running; // as far as the client knows
};

struct watcher {
    struct libvirt_call call;
    int socket, inotify;
    bool is_ready;
    char paths[PLACES][PATH_MAX];
    int watches[PLACES];
    struct watched *list;
    size_t count, capacity;
};

static void watcher_emit(const struct watcher *watcher, struct watched *entry, uint32_t kind)
{
    entry->subject.kind = kind;
    if (watcher->is_ready)
        send(watcher->socket, &entry->subject, sizeof(entry->subject), MSG_NOSIGNAL);
}

static void watcher_emit_change(const struct watcher *watcher, struct watched *entry,
                                uint32_t change, uint32_t detail)
{
    entry->subject.change = change;
    entry->subject.detail = detail;
    watcher_emit(watcher, entry, DOMAIN_EVENT_LIFECYCLE);
}

static void watcher_emit_stop(const struct watcher *watcher, struct watched *entry,
                              const struct domain_end *end)
{
    if (end->of_event == 0)
        watcher_emit_change(watcher, entry, SHUTDOWN, SHUTDOWN_BY_GUEST);
    entry->subject.id = -1;
    const bool is_saved = saved_memory_find(watcher->call.runtime_dir, entry->machine);
    watcher_emit_change(watcher, entry, STOPPED, is_saved ? STOPPED_BY_SAVE : end->of_event);
    entry->is_running = false;
    entry->stop = NULL;
}

// ---- what machines report ----

static void watcher_translate(const struct watcher *watcher, struct watched *entry,
                              const json_t *event)
{
    const json_t *data = json_object_get(event, "data");
    const char *name = json_field_text(event, "event"), *device = json_field_text(data, "id");
    snprintf(entry->subject.device, sizeof(entry->subject.device), "%s",
             name_is_valid(device) ? device : "");
    entry->subject.memory = json_field_number(data, "current_bytes") >> 10;
    if (strcmp(name, "paused") == 0)
        watcher_emit_change(watcher, entry, SUSPENDED, 0);
    else if (strcmp(name, "resumed") == 0 || strcmp(name, "running") == 0)
        watcher_emit_change(watcher, entry, RESUMED, 0);
    else if (strcmp(name, "reset") == 0)
        watcher_emit(watcher, entry, DOMAIN_EVENT_REBOOT);
    else if (strcmp(name, "balloon") == 0)
        watcher_emit(watcher, entry, DOMAIN_EVENT_BALLOON);
    else if (strcmp(name, "device-added") == 0)
        watcher_emit(watcher, entry, DOMAIN_EVENT_DEVICE_ADDED);
    else if (strcmp(name, "device-removed") == 0)
        watcher_emit(watcher, entry, DOMAIN_EVENT_DEVICE_REMOVED);
    else if (strcmp(name, "stopped") == 0)
        entry->stop = domain_find_end(&watcher->call, entry->machine, data);
}

static void watcher_read_machine(const struct watcher *watcher, struct watched *entry)
{
    int r = 0;
    for (unsigned i = 0; i < EVENTS_PER_TURN && !r; i++) {
        json_auto_t *event = NULL;
        r = control_client_next_event(entry->client, 0, &event, watcher->call.err);
        if (!r)
            watcher_translate(watcher, entry, event);
    }
    entry->has_events = r == 0;
    if (r == 0 || r == -ETIMEDOUT)
        return;
    control_client_close(entry->client);
    entry->client = NULL;
    entry->is_stale = true;
}

// ---- comparing ----

static void watcher_subscribe(struct watcher *watcher, struct watched *entry, struct domain *domain)
{
    json_auto_t *now = NULL;
    entry->is_stale = domain_call(&watcher->call, domain, "events.subscribe", NULL, NULL) ||
                      domain_call(&watcher->call, domain, "query", NULL, &now);
    if (!entry->is_running && domain->client) {
        entry->subject.id = domain->id;
        entry->is_running = true;
        watcher_emit_change(watcher, entry, STARTED, 0);
        if (strcmp(json_field_text(now, "state"), "paused") == 0)
            watcher_emit_change(watcher, entry, SUSPENDED, 0);
    }
    if (entry->is_stale)
        return;
    entry->client = domain->client;
    entry->has_events = true;
    domain->client = NULL;
}

static void watcher_compare(struct watcher *watcher, struct watched *entry)
{
    auto_domain struct domain domain = {0};
    const bool exists = domain_open(&watcher->call, entry->machine, false, &domain) == 0;
    json_t *definition =
        exists && domain.is_persistent
            ? json_pack("[o, O]", machine_config_to_json(&domain.saved->config), domain.labels)
            : NULL;
    json_t *end = domain.running ? NULL : runtime_dir_read_exit(watcher->call.dir, entry->machine);
    const struct domain_end *reason = domain_find_end(&watcher->call, entry->machine, end);
    const bool was_brief = exists && !entry->is_running && end && !json_equal(end, entry->end);
    if (entry->client)
        watcher_read_machine(watcher, entry);
    entry->is_stale = !exists && domain.id >= 0;
    if (entry->is_running && (domain.id < 0 || (domain.client && domain.id != entry->subject.id)))
        watcher_emit_stop(watcher, entry, entry->stop ?: reason);
    if (entry->definition && (!definition || !uuid_equal(&domain.uuid, &entry->subject.uuid))) {
        watcher_emit_change(watcher, entry, UNDEFINED, 0);
        json_decrefp(&entry->definition);
    }
    if (exists) {
        strcpy(entry->subject.name, domain.name);
        entry->subject.uuid = domain.uuid;
    }
    if (definition && !json_equal(definition, entry->definition))
        watcher_emit_change(watcher, entry, DEFINED, entry->definition ? DEFINED_AGAIN : 0);
    if (was_brief) {
        watcher_emit_change(watcher, entry, STARTED, 0);
        watcher_emit_stop(watcher, entry, reason);
    }
    if (domain.running && !entry->client)
        watcher_subscribe(watcher, entry, &domain);
    json_decref(entry->definition);
    json_decref(entry->end);
    entry->definition = definition;
    entry->end = end;
}

// Watches the directories before it reads them, so that no change falls in between.
static int watcher_refresh(struct watcher *watcher, struct watched *entry)
{
    for (unsigned i = 0; i < PLACES; i++) {
        char path[PATH_MAX + NAME_LIMIT + 2];
        snprintf(path, sizeof(path), "%.*s/%s", PATH_MAX - 1, watcher->paths[i], entry->machine);
        entry->watches[i] = inotify_add_watch(watcher->inotify, path, CHANGES);
        if (entry->watches[i] < 0 && errno != ENOENT && errno != ENOTDIR)
            return error_set_errno(watcher->call.err, errno, "cannot watch '%s' with inotify",
                                   path);
    }
    watcher_compare(watcher, entry);
    if (entry->watches[IN_RUNTIME] < 0 && entry->watches[IN_DATA] < 0 && !entry->client &&
        !entry->is_running && !entry->definition && !entry->end)
        *entry = watcher->list[--watcher->count];
    return 0;
}

static int watcher_refresh_stale(struct watcher *watcher)
{
    int r = 0;
    for (size_t i = watcher->count; i-- > 0 && !r;)
        if (watcher->list[i].is_stale)
            r = watcher_refresh(watcher, &watcher->list[i]);
    return r;
}

// ---- directories ----

static int watcher_mark(struct watcher *watcher, const char *machine)
{
    size_t i = 0;
    while (i < watcher->count && strcmp(watcher->list[i].machine, machine) != 0)
        i++;
    if (i == watcher->count) {
        if (array_reserve(watcher->list, watcher->count, watcher->capacity))
            return error_set(watcher->call.err, ENOMEM, "out of memory");
        watcher->list[watcher->count++] = (struct watched){.subject.id = -1};
        snprintf(watcher->list[i].machine, NAME_LIMIT + 1, "%s", machine);
    }
    watcher->list[i].is_stale = true;
    return 0;
}

static int watcher_mark_all(struct watcher *watcher)
{
    json_auto_t *names = domain_list_machines(&watcher->call);
    const char *name;
    json_t *unused;
    json_object_foreach (names, name, unused)
        if (watcher_mark(watcher, name))
            return -ENOMEM;
    return names ? 0 : -EIO;
}

static int watcher_read_directories(struct watcher *watcher)
{
    _Alignas(struct inotify_event) char bytes[4096];
    const ssize_t length = read(watcher->inotify, bytes, sizeof(bytes));
    int r = 0;
    for (ssize_t at = 0; at < length && !r;) {
        const struct inotify_event *event = (const struct inotify_event *)(bytes + at);
        const bool has_overflowed = event->mask & IN_Q_OVERFLOW;
        for (struct watched *entry = watcher->list; entry < watcher->list + watcher->count; entry++)
            entry->is_stale |= has_overflowed || event->wd == entry->watches[IN_RUNTIME] ||
                               event->wd == entry->watches[IN_DATA];
        if (has_overflowed)
            r = watcher_mark_all(watcher);
        else if ((event->wd == watcher->watches[IN_RUNTIME] ||
                  event->wd == watcher->watches[IN_DATA]) &&
                 event->len && name_is_valid(event->name))
            r = watcher_mark(watcher, event->name);
        at += (ssize_t)(sizeof(*event) + event->len);
    }
    return r;
}

// ---- the process ----

static int watcher_poll(struct watcher *watcher)
{
    const size_t count = watcher->count;
    auto_free struct pollfd *fds = calloc(count + 1, sizeof(*fds));
    int timeout_ms = -1;
    if (!fds)
        return error_set(watcher->call.err, ENOMEM, "out of memory");
    for (size_t i = 0; i < count; i++) {
        const struct watched *entry = &watcher->list[i];
        fds[i] = (struct pollfd){
            .fd = entry->client ? control_client_descriptor(entry->client) : -1, .events = POLLIN};
        if (entry->has_events)
            timeout_ms = 0;
        else if (entry->is_stale && timeout_ms)
            timeout_ms = RETRY_MS;
    }
    fds[count] = (struct pollfd){.fd = watcher->inotify, .events = POLLIN};
    if (poll(fds, count + 1, timeout_ms) < 0 && errno != EINTR)
        return error_set_errno(watcher->call.err, errno, "cannot poll for events");
    for (size_t i = 0; i < count; i++)
        if (fds[i].revents || watcher->list[i].has_events)
            watcher_read_machine(watcher, &watcher->list[i]);
    int r = fds[count].revents ? watcher_read_directories(watcher) : 0;
    return r ? r : watcher_refresh_stale(watcher);
}

static int watcher_begin(struct watcher *watcher, struct error *err)
{
    int r = saved_machine_root(watcher->call.runtime_dir, watcher->paths[IN_DATA], err);
    if (r)
        return r;
    data_dir_create(watcher->paths[IN_DATA]);
    strcpy(watcher->paths[IN_RUNTIME], watcher->call.dir->path);
    watcher->inotify = inotify_init1(IN_CLOEXEC);
    for (unsigned i = 0; i < PLACES; i++) {
        if (watcher->inotify >= 0)
            watcher->watches[i] = inotify_add_watch(watcher->inotify, watcher->paths[i], CHANGES);
        if (watcher->inotify < 0 || watcher->watches[i] < 0)
            return error_set_errno(err, errno, "cannot watch '%s' with inotify", watcher->paths[i]);
    }
    return watcher_mark_all(watcher) ?: watcher_refresh_stale(watcher);
}

void domain_watcher_run(int socket, const char *runtime_dir)
{
    struct error err = {0};
    struct runtime_dir dir;
    struct watcher watcher = {.call = {.runtime_dir = runtime_dir, .dir = &dir, .err = &err},
                              .socket = socket};
    signal(SIGPIPE, SIG_IGN);
    int r = runtime_dir_open(&dir, runtime_dir, &err) ?: watcher_begin(&watcher, &err);
    err.code = -r;
    send(socket, &err, sizeof(err), MSG_NOSIGNAL);
    watcher.is_ready = true;
    while (!r)
        r = watcher_poll(&watcher);
    log_warning("%s", err.message);
}
