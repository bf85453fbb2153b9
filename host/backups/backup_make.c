// Makes a backup: passes what backup_source.h reads to repository.h.
#include <fcntl.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "base/text/phrases.h"
#include "host/backups/backup.h"
#include "host/backups/backup_hosts.h"
#include "host/backups/backup_source.h"
#include "host/backups/repository.h"
#include "host/machines/login.h"
#include "host/machines/removal_proof.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_source.h"

_Static_assert((int)BACKUP_SOURCE_BLOB == (int)RESTIC_BLOCK, "the source passes whole blocks");

enum { SPOT_CHECKS = 32 }; // blocks of each disk, in each incremental backup

struct making_disk {
    char file[BACKUP_FILE_SIZE];
    const char *why_everything; // NULL: only its changes are read
    // The offsets of checked blocks that differ from the last backup, and haven't come as changes.
    uint64_t suspects[SPOT_CHECKS];
    unsigned suspect_count;
};

struct making {
    const struct backup_request *request;
    const struct machine_config *config; // with which the machine runs
    struct backup last;                  // has the repository, even if there is no earlier backup
    const char *why_everything;          // for all disks
    struct backup_source source;
    struct making_disk disks[MACHINE_DISKS_LIMIT];
    struct backup_line line;
    char host[BACKUP_HOST_SIZE];
    json_t *omitted;
    json_t *seen;    // from backup_host_list_seen(); NULL in a cluster
    uint64_t number; // counts the machine's backups in the repository
    uint64_t time_ns, bytes, checked_bytes;
};

// Refuses a copy of the machine that another one has replaced.
static int making_find_line(struct making *m, const json_t *newest, struct error *err)
{
    const struct machine_config *config = m->config;
    // A cluster rejects stale disks unless an operator overrules it, so any other new branch comes
    // from a failover or from reattaching a disk.
    const bool may_diverge =
        json_equal(m->request->forced_epoch, json_object_get(m->last.record, "forced_epoch"));
    const struct backup_head head = {
        newest, may_diverge ? NULL : json_object_get(m->last.record, "description")};
    struct error why = {0};
    if (backup_line_continue(&head, config, &m->line, &why) == 0)
        return 0;
    if (!m->request->is_declared_real) {
        *err = why;
        return -why.code;
    }
    m->line = backup_line_take_over(newest, &config->lineage, clock_realtime_ns() / NSEC_PER_MSEC);
    backup_observer_note(&m->request->observer,
                         "this copy is now authoritative, and the other copy can no longer be "
                         "backed up. Its last backup is kept until you run: restic forget %.8s",
                         json_field_text(newest, "id"));
    return 0;
}

// Two machines of a host can have one UUID, as after `ferry restore --file --name`. The backups of
// one would count as newer ones of the other, and displace those.
static int making_refuse_twin(const struct making *m, const json_t *newest, struct error *err)
{
    const struct snapshot_home *home = m->request->home;
    const char *name = m->request->name, *owner = json_field_text(newest, "machine");
    auto_config struct machine_config twin = {0};
    if (home->config || !name_is_valid(owner) || strcmp(owner, name) == 0 ||
        saved_machine_read(home->runtime_dir, owner, &twin, &(struct error){0}) != 0)
        return 0;
    if (!uuid_equal(&twin.uuid, &m->config->uuid) ||
        machine_lineage_compare(&twin.lineage, &m->config->lineage) != 0 ||
        saved_migration_read(home->runtime_dir, owner) == SAVED_MIGRATED)
        return 0;
    return error_set(err, ESTALE,
                     "cannot back up '%s': it has the same UUID as '%s' and would replace that "
                     "machine's backups. Use another repository, remove '%s' if you no longer need "
                     "it, or back up a clone: ferry clone %s",
                     name, owner, owner, name);
}

// The repository is locked, so the backup that this finds can't be pruned meanwhile.
static int making_find_last(struct making *m, struct error *err)
{
    struct error why = {0};
    json_t *newest = backup_choose(m->last.list, NULL, NULL);
    int r = newest ? backup_select(&m->last, newest, &why) : 0;
    if (r && r != -EBADMSG) {
        *err = why;
        return r;
    }
    if (r)
        backup_observer_note(&m->request->observer, "%s", why.message);
    if (!newest)
        m->why_everything = "the repository has no previous backup of this machine";
    else if (!m->last.record)
        m->why_everything = "the previous backup is unusable";
    else if (m->request->reads_all)
        m->why_everything = "a full comparison was requested";
    m->number = json_field_number(m->last.record, "number") % UINT32_MAX + 1;
    return making_refuse_twin(m, newest, err) ?: making_find_line(m, newest, err);
}

static void making_omit(struct making *m, const char *what, const char *reason)
{
    if (json_list_find(m->omitted, "what", what))
        return;
    backup_observer_note(&m->request->observer, "%s " PHRASE_OMITTED " because %s", what, reason);
    json_array_append_new(m->omitted, json_pack("{s:s, s:s}", "what", what, "reason", reason));
}

// ---- disks ----

// After so many backups, the spot checks have compared each block of a disk of this size.
static uint64_t making_count_check_cycle(uint64_t size)
{
    return (restic_block_count(size) + SPOT_CHECKS - 1) / SPOT_CHECKS;
}

// Compares one block of each part of the disk with the last backup. Each backup takes the next one.
static int making_check_spots(struct making *m, unsigned index, struct error *err)
{
    struct making_disk *disk = &m->disks[index];
    const uint64_t size = m->source.disks[index].size, blocks = restic_block_count(size);
    for (unsigned i = 0; i < SPOT_CHECKS; i++) {
        const uint64_t first = blocks * i / SPOT_CHECKS, end = blocks * (i + 1) / SPOT_CHECKS;
        if (first == end)
            continue;
        const uint64_t block = first + m->number % (end - first), offset = block * RESTIC_BLOCK;
        const size_t length = restic_block_length(size, block);
        const uint8_t *data;
        int r = backup_source_read(&m->source, index, offset, &data, err);
        if (!r)
            r = repository_compare(m->last.repository, disk->file, offset, data, length, err);
        if (r < 0)
            return r;
        if (r)
            disk->suspects[disk->suspect_count++] = offset;
        m->checked_bytes += length;
    }
    return 0;
}

// Returns NULL if the last backup's blocks of this file can be inherited.
static const char *making_why_everything(const struct making *m, const char *file, uint64_t size)
{
    if (m->why_everything)
        return m->why_everything;
    if (!json_object_get(m->last.files, file))
        return "the disk isn't in the previous backup";
    if (json_field_number(m->last.files, file) > size)
        return "the disk shrank (check whether another program truncated it)";
    if (json_field_number(m->last.files, file) != size)
        return "the disk was resized";
    return json_object_get(m->last.used, file) ? NULL
                                               : "blocks from the previous backup are missing";
}

static int making_plan_disk(struct making *m, unsigned index, struct error *err)
{
    const struct backup_source_disk *source = &m->source.disks[index];
    const unsigned number = m->config->disks[index].number;
    struct making_disk *disk = &m->disks[index];
    if (source->why_omitted) {
        making_omit(m, DISK_ID(number), source->why_omitted);
        return 0;
    }
    backup_disk_file(number, disk->file);
    // No machine starts with an empty disk, so such a backup must not displace the good ones.
    if (!source->size && json_field_number(m->last.files, disk->file))
        return error_set(
            err, ENODATA,
            "refusing to back up disk%u ('%s') because it is empty but contained data at the last "
            "backup. Restore the disk with `ferry backup restore`, or remove it from the machine",
            number, m->config->disks[index].path);
    const char *why = making_why_everything(m, disk->file, source->size);
    const char *since = json_field_text(json_object_get(m->last.record, "points"), disk->file);
    int r = backup_source_plan(&m->source, index, why ? NULL : since, err);
    disk->why_everything = why ? why : source->why_everything;
    disk->suspect_count = 0;
    if (r)
        return r;
    r = repository_create(m->last.repository, disk->file, source->size, !disk->why_everything, err);
    if (r)
        return r;
    if (!disk->why_everything)
        return making_check_spots(m, index, err);
    backup_observer_note(&m->request->observer, "reading disk%u in full because %s", number,
                         disk->why_everything);
    return 0;
}

static int making_put(void *opaque, unsigned index, uint64_t offset, const uint8_t *data,
                      uint64_t length, struct error *err)
{
    struct making *m = opaque;
    struct making_disk *disk = &m->disks[index];
    const struct backup_observer *observer = &m->request->observer;
    for (unsigned i = disk->suspect_count; i--;)
        if (disk->suspects[i] >= offset && disk->suspects[i] < offset + length)
            disk->suspects[i] = disk->suspects[--disk->suspect_count];
    if (observer->progress)
        observer->progress(observer->opaque, m->request->name, m->source.read_bytes,
                           m->source.planned_bytes);
    return repository_write(m->last.repository, disk->file, offset, data, length, err);
}

static int making_freeze(void *opaque, struct error *err)
{
    const struct making *m = opaque;
    return machine_freeze_begin(m->request->freeze, err);
}

static void making_thaw(void *opaque)
{
    struct making *m = opaque;
    m->time_ns = clock_realtime_ns();
    machine_freeze_end(m->request->freeze);
}

// Returns 1 if a map of changes has proved wrong.
static int making_copy_disks(struct making *m, struct error *err)
{
    const struct backup_request *request = m->request;
    const struct backup_source_options options = {.buffer_size = request->buffer_size,
                                                  .slow_guest = request->slows_guest,
                                                  .freeze = making_freeze,
                                                  .thaw = making_thaw,
                                                  .put = making_put,
                                                  .opaque = m};
    bool is_wrong = false;
    m->time_ns = clock_realtime_ns();
    int r = backup_source_open(&m->source, request->home, m->config, request->client, false, err);
    for (unsigned i = 0; i < m->config->disk_count && !r; i++)
        r = making_plan_disk(m, i, err);
    if (!r)
        r = backup_source_copy(&m->source, &options, err);
    for (unsigned i = 0; i < m->config->disk_count && !r; i++) {
        if (!m->disks[i].suspect_count)
            continue;
        is_wrong = true;
        backup_observer_note(
            &request->observer,
            "disk%u was modified outside the machine, so " PHRASE_BACKUPS_INCOMPLETE
            ". Check the storage, and make sure that no other program writes to the disk",
            m->config->disks[i].number);
        r = backup_source_distrust(&m->source, i, err);
    }
    return r ? r : is_wrong;
}

// ---- the other files ----

static int making_store_file(struct making *m, const char *name, int fd, struct error *err)
{
    auto_free uint8_t *block = malloc(RESTIC_BLOCK);
    struct stat st;
    if (!block || fstat(fd, &st) != 0)
        return error_set_errno(err, errno, "cannot read the %s file", name);
    if (!S_ISREG(st.st_mode))
        return error_set(err, EINVAL, "'%s' is not a regular file", name);
    const uint64_t size = (uint64_t)st.st_size;
    int r = repository_create(m->last.repository, name, size, false, err);
    for (uint64_t offset = 0; offset < size && !r; offset += RESTIC_BLOCK) {
        const size_t length = restic_block_length(size, offset / RESTIC_BLOCK);
        r = file_range_read_all(fd, block, length, offset);
        r = r ? error_set_errno(err, -r, "cannot read the %s file", name)
              : repository_write(m->last.repository, name, offset, block, length, err);
    }
    m->bytes += size;
    return r;
}

static int making_store_boot_file(struct making *m, const char *name, const char *path,
                                  const char *running_path, struct error *err)
{
    if (!path)
        return 0;
    const bool is_in_use = running_path && strcmp(path, running_path) == 0;
    auto_close int fd = is_in_use ? backup_source_borrow_file(m->request->client, name, path) : -1;
    if (fd < 0)
        fd = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (fd >= 0)
        return making_store_file(m, name, fd, err);
    if (fd != -ENOENT)
        return error_set_errno(err, -fd, "cannot back up %s '%s'", name, path);
    making_omit(m, name, "its file no longer exists");
    return 0;
}

static void making_omit_folders(struct making *m)
{
    for (unsigned i = 0; i < m->request->configs->next.share_count; i++) {
        char id[DEVICE_ID_SIZE];
        making_omit(m, device_id_format("share", i, id), "shared folders aren't backed up");
    }
}

// Returns the configuration with all MAC addresses, which might otherwise depend on the name.
static json_t *making_describe(const struct machine_config *config)
{
    struct machine_config copy = *config; // shares the strings
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].kind != NET_NONE)
            machine_config_net_mac(config, i, copy.nets[i].mac);
    return machine_config_to_json(&copy);
}

static int making_store_record(struct making *m, struct error *err)
{
    const struct machine_config *config = &m->request->configs->next;
    const struct snapshot_home *home = m->request->home;
    char directory[PATH_MAX];
    making_omit_folders(m);
    json_auto_t *record =
        json_pack("{s:i, s:I, s:o, s:O, s:{}, s:O*}", "version", BACKUP_RECORD_VERSION, "number",
                  (json_int_t)m->number, "description", making_describe(config), "omitted",
                  m->omitted, "points", "extra", m->request->extra);
    json_object_set(record, "forced_epoch", m->request->forced_epoch);
    if (!home->config) {
        json_t *machines = backup_host_list_machines(home->runtime_dir);
        backup_host_note_machine(machines, m->request->name, config); // it may not be saved
        json_object_set_new(record, "host_machines", machines);
        json_object_set(record, "seen_backups", m->seen);
        json_object_set_new(record, "command",
                            saved_command_export(home->runtime_dir, home->machine));
    }
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (m->source.disks[i].why_omitted)
            continue;
        json_object_set_new(json_object_get(record, "points"), m->disks[i].file,
                            json_string(m->source.disks[i].point));
        if (config->disks[i].read_only && snapshot_disk_is_seed(&config->disks[i], &config->uuid))
            json_object_set_new(record, "seed", json_integer(config->disks[i].number));
        m->bytes += m->source.disks[i].size;
    }
    if (!home->config &&
        saved_machine_path(home->runtime_dir, home->machine, NULL, directory, NULL) == 0)
        json_object_set_new(record, "login", login_export(directory));
    auto_free char *text = json_dumps(record, JSON_INDENT(2));
    if (!text || strlen(text) > BACKUP_RECORD_LIMIT)
        return error_set(err, E2BIG, "the machine configuration is too large");
    int r = repository_create(m->last.repository, BACKUP_RECORD_FILE, strlen(text), false, err);
    return r ? r
             : repository_write(m->last.repository, BACKUP_RECORD_FILE, 0, (uint8_t *)text,
                                strlen(text), err);
}

// ---- the whole backup ----

static int making_commit(struct making *m, const char *kind, const char *name,
                         const struct uuid *uuid, json_t **out, struct error *err)
{
    char text[UUID_TEXT_SIZE], line[BACKUP_LINE_SIZE];
    // Otherwise a restore would take an older backup for the newest, and retention might remove
    // this one immediately.
    const uint64_t last_ns = json_field_number(m->last.summary, "time_ns");
    if (m->time_ns <= last_ns) {
        m->time_ns = last_ns + 1;
        backup_observer_note(
            &m->last.observer,
            "the previous backup is dated in the future (%.19s UTC), so this one will use the same "
            "date. Check the host clocks, and remove future-dated backups with: restic forget ID",
            json_field_text(m->last.summary, "time"));
    }
    json_auto_t *summary = json_pack("{s:s, s:s, s:s, s:I, s:I, s:s, s:s}", "machine", name, "uuid",
                                     uuid_format(uuid, text), "kind", kind, "time_ns",
                                     (json_int_t)m->time_ns, "bytes", (json_int_t)m->bytes, "line",
                                     backup_line_format(&m->line, line), "host", m->host);
    int r = repository_commit(m->last.repository, summary, err);
    *out = r ? NULL : json_incref(summary);
    return r;
}

static void making_report(const struct making *m, json_t *summary)
{
    const struct machine_config *config = m->config;
    json_t *disks = json_array();
    bool is_incremental = !m->why_everything;
    uint64_t cycle = 0;
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (m->source.disks[i].why_omitted)
            continue;
        if (!m->disks[i].why_everything)
            cycle = MAX(cycle, making_count_check_cycle(m->source.disks[i].size));
        json_array_append_new(disks, json_pack("{s:o, s:I, s:s?}", "id",
                                               json_sprintf("disk%u", config->disks[i].number),
                                               "bytes", (json_int_t)m->source.disks[i].size,
                                               "why_everything", m->disks[i].why_everything));
        is_incremental &= config->disks[i].read_only || !m->disks[i].why_everything;
    }
    const struct json_field fields[] = {
        {"incremental", json_boolean(is_incremental)},
        {"read_bytes", json_integer((json_int_t)m->source.read_bytes)},
        {"checked_bytes", json_integer((json_int_t)m->checked_bytes)},
        {"check_cycle", json_integer((json_int_t)cycle)},
        {"omitted", json_incref(m->omitted)},
        {"buffered_bytes", json_integer((json_int_t)m->source.buffered_bytes)},
        {"rounds", json_integer(m->source.rounds)},
        {"paused_ns", json_integer((json_int_t)m->source.paused_ns)},
        {"slowed", json_boolean(m->source.was_slowed)},
        {"disks", disks},
        {0},
    };
    json_object_update_new(summary, json_from_fields(fields));
}

static int making_store_machine(struct making *m, json_t **summary, struct error *err)
{
    const struct backup_request *request = m->request;
    int r = making_copy_disks(m, err);
    if (r > 0) {
        backup_source_close(&m->source);
        m->why_everything = "a spot check found an untracked change";
        r = making_copy_disks(m, err);
    }
    if (!r && m->source.variables_fd >= 0)
        r = making_store_file(m, "uefi-variables", m->source.variables_fd, err);
    if (!r)
        r = making_store_record(m, err);
    if (!r)
        r = making_commit(m, "machine", request->name, &m->config->uuid, summary, err);
    if (!r)
        making_report(m, *summary);
    backup_source_close(&m->source);
    return r;
}

int backup_make(const struct backup_request *request, json_t **summary, struct error *err)
{
    const struct machine_config *config = &request->configs->now;
    const struct machine_config *next = &request->configs->next;
    json_auto_t *omitted = json_array();
    struct making m = {.request = request, .config = config, .omitted = omitted};
    char uuid[UUID_TEXT_SIZE];
    if (!request->home->config)
        backup_host_label(request->home->runtime_dir, m.host);
    int r = backup_open_for_writing(&m.last, request->target, uuid_format(&config->uuid, uuid),
                                    &request->observer, err);
    if (!r)
        r = making_find_last(&m, err);
    if (!r && !request->home->config)
        m.seen = backup_host_list_seen(m.last.repository);
    if (!r)
        r = making_store_boot_file(&m, "kernel", next->kernel, config->kernel, err);
    if (!r)
        r = making_store_boot_file(&m, "initrd", next->initrd, config->initrd, err);
    if (!r && !request->home->config)
        removal_proof_watch(request->home->runtime_dir, config);
    if (!r)
        r = making_store_machine(&m, summary, err);
    if (!r && *request->configs->note)
        backup_observer_note(&request->observer, "%s", request->configs->note);
    json_decref(m.seen);
    backup_close(&m.last);
    return r;
}

int backup_make_of_cluster(const struct backup_target *target, const char *name,
                           const struct uuid *uuid, int fd, json_t **summary, struct error *err)
{
    struct making m = {.time_ns = clock_realtime_ns()};
    char text[UUID_TEXT_SIZE];
    int r = backup_open_for_writing(&m.last, target, uuid_format(uuid, text), NULL, err);
    if (!r)
        r = making_store_file(&m, "cluster.backup", fd, err);
    if (!r)
        r = making_commit(&m, "cluster", name, uuid, summary, err);
    backup_close(&m.last);
    return r;
}
