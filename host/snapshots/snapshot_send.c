// The source's side of snapshot_transfer.h.
#include <string.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/snapshots/snapshot_configs.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "host/snapshots/transfer_internal.h"

enum { PIECE = BLOCK_READER_PIECE, BLOCK = BLOCK_READER_BLOCK };

struct sender {
    struct transfer_link link;
    const struct snapshot_home *home;
    int snapshots; // the directory of all snapshots, locked
    json_t *notes; // "sent" grows with each snapshot that the target has stored
    uint8_t now[PIECE], before[PIECE];
};

// ---- files ----

// Sends a range of the piece at `offset`, as runs of data and of zeros.
static int send_range(struct sender *s, uint64_t offset, size_t at, size_t end)
{
    uint8_t message[8 + SNAPSHOT_DATA_LIMIT];
    int r = 0;
    while (at < end && !r) {
        bool is_zero = bytes_are_zero(s->now + at, BLOCK);
        size_t length = BLOCK;
        while (at + length < end && length < SNAPSHOT_DATA_LIMIT &&
               bytes_are_zero(s->now + at + length, BLOCK) == is_zero)
            length += BLOCK;
        length = MIN(length, end - at);
        bytes_put_u64(message, offset + at);
        if (is_zero)
            bytes_put_u64(message + 8, length);
        else
            memcpy(message + 8, s->now + at, length);
        r = transfer_send(&s->link, is_zero ? SNAPSHOT_ZEROS : SNAPSHOT_DATA, message,
                          is_zero ? 16 : 8 + length);
        at += length;
    }
    return r;
}

// Sends the parts of a piece that differ, at the granularity of the target's layer map.
static int send_piece(struct sender *s, uint64_t offset, size_t length, size_t unit)
{
    int r = 0;
    for (size_t at = 0, end; at < length && !r; at = end + unit) {
        for (end = at; end < length && memcmp(s->now + end, s->before + end, unit) != 0;)
            end += unit;
        r = send_range(s, offset, at, MIN(end, length));
    }
    return r;
}

// Moves *offset to the next piece in which one of the files has data. Returns false at the end.
static bool send_find_piece(struct block_reader *file, struct block_reader *parent,
                            uint64_t *offset)
{
    uint64_t own = *offset, other = *offset;
    if (own >= file->size)
        return false;
    block_reader_find_data(file, &own, file->size);
    if (parent && block_reader_find_data(parent, &other, own))
        own = other;
    *offset = own - own % PIECE;
    return own < file->size;
}

// `parent` has the same size, or is NULL.
static int send_file(struct sender *s, struct block_reader *file, struct block_reader *parent,
                     uint64_t changed_ns)
{
    auto_sums struct snapshot_sums sums = {0};
    uint8_t message[17];
    bytes_put_u64(message, file->size);
    bytes_put_u64(message + 8, changed_ns);
    message[16] = parent != NULL;
    int r = transfer_send(&s->link, SNAPSHOT_FILE, message, sizeof(message));
    if (!r)
        r = transfer_expect(&s->link, SNAPSHOT_WANTED);
    memset(s->before, 0, PIECE);
    for (uint64_t offset = 0; !r && send_find_piece(file, parent, &offset); offset += PIECE) {
        size_t length = MIN(PIECE, file->size - offset);
        r = block_reader_read(file, s->now, PIECE, offset);
        if (!r && parent)
            r = block_reader_read(parent, s->before, PIECE, offset);
        if (!r)
            r = snapshot_sums_add(&sums, s->now, length, offset);
        r = r ? error_set_errno(&s->link.err, -r, "cannot read its data")
              : send_piece(s, offset, length, block_map_choose_block_size(file->size));
    }
    bytes_put_u32(message, snapshot_sums_crc(&sums));
    return r ? r : transfer_send(&s->link, SNAPSHOT_FILE_END, message, 4);
}

static int send_disk(struct sender *s, const struct snapshot_source *source,
                     const struct snapshot_source *parent, const struct disk_config *disk)
{
    const json_t *entry =
        json_list_find(json_object_get(source->record, "files"), "path", disk->path);
    struct block_reader file = {0}, before = {0};
    struct error ignored = {0};
    int r = snapshot_source_open_disk(source, disk, true, &file, &s->link.err);
    if (r)
        return r;
    bool has_parent = transfer_open_parent_disk(parent, disk->number, &before, &ignored) &&
                      before.size == file.size;
    r = send_file(s, &file, has_parent ? &before : NULL, json_field_number(entry, "changed_ns"));
    block_reader_close(&before);
    block_reader_close(&file);
    return r;
}

// Sends the UEFI variables at `path`, or with NULL the memory. Damaged data must not get new
// checksums on the target, so it is checked first.
static int send_whole(struct sender *s, const struct snapshot_source *source, const char *path)
{
    auto_layers struct snapshot_layers file = {0};
    struct error *err = &s->link.err;
    int r = path ? snapshot_tree_open(source->snapshots, source->name, path, &file, err)
                 : snapshot_source_open_state(source, &file, err);
    if (!r)
        r = snapshot_layers_extract(&file, -1, err);
    return r ? r : send_file(s, &file.reader, NULL, 0);
}

static int send_files(struct sender *s, const struct snapshot_source *source,
                      const char *parent_name)
{
    auto_source struct snapshot_source parent = {.snapshots = -1, .lock = -1};
    int r = *parent_name ? snapshot_source_open(&parent, s->home, parent_name, &s->link.err) : 0;
    for (unsigned i = 0; i < source->then.disk_count && !r; i++)
        if (!source->then.disks[i].read_only)
            r = send_disk(s, source, *parent_name ? &parent : NULL, &source->then.disks[i]);
    if (!r && snapshot_source_has_variables(source))
        r = send_whole(s, source, source->then.firmware_vars);
    if (!r && source->has_memory)
        r = send_whole(s, source, NULL);
    if (!r)
        r = transfer_send(&s->link, SNAPSHOT_OFFER_END, NULL, 0);
    return r ? r : transfer_expect(&s->link, SNAPSHOT_STORED);
}

// ---- snapshots ----

static json_t *send_describe_disk(const struct snapshot_source *source,
                                  const struct disk_config *then)
{
    const char *id = DISK_ID(then->number);
    const struct disk_config *now = snapshot_source_find_disk(source, then);
    const json_t *sums = json_object_get(source->record, "read_only_sums");
    json_auto_t *read_only = !sums && then->read_only && source->has_memory
                                 ? snapshot_describe_read_only(source, then)
                                 : json_incref(json_object_get(sums, id));
    json_t *disk = json_pack("{s:i, s:i, s:b, s:i, s:O*}", "number", (int)then->number, "slot",
                             (int)then->slot, "read_only", then->read_only, "sector_size",
                             (int)then->sector_size, "sums", json_object_get(read_only, "sums"));
    if (now)
        json_object_set_new(disk, "number_now", json_integer(now->number));
    disk_identity_to_json(now ? &now->identity : &then->identity, disk);
    return disk;
}

static int send_offer(struct sender *s, const struct snapshot_source *source, const json_t *entry,
                      const char *parent)
{
    // The OEM strings are long, and of no use to the target.
    const config_members members = CONFIG_ALL & ~(CONFIG_DISKS | CONFIG_OEM_STRINGS);
    json_auto_t *then = machine_config_part_to_json(&source->then, members);
    json_t *disks = json_array();
    for (unsigned i = 0; i < source->then.disk_count; i++)
        json_array_append_new(disks, send_describe_disk(source, &source->then.disks[i]));
    json_auto_t *offer = json_pack("{s:s, s:o, s:b, s:O*, s:O}", "parent", parent, "disks", disks,
                                   "variables", snapshot_source_has_variables(source), "running",
                                   json_object_get(source->record, "running"), "settings", then);
    if (json_object_get(source->record, "next"))
        json_object_set_new(offer, "next_settings",
                            machine_config_part_to_json(&source->next, members));
    json_object_update_missing(offer, (json_t *)(uintptr_t)entry);
    auto_free char *text = json_dumps(offer, JSON_COMPACT);
    return text ? transfer_send(&s->link, SNAPSHOT_OFFER, text, strlen(text))
                : error_set(&s->link.err, ENOMEM, "out of memory");
}

static int send_advise_removal(struct sender *s, const char *name)
{
    error_prefix(&s->link.err, "cannot send snapshot '%s'", name);
    return error_append(&s->link.err,
                        "Repair the snapshot, or remove it with `ferry snapshot rm %s %s`",
                        s->home->config ? "MACHINE" : s->home->machine, name);
}

// `entry` comes from snapshot_list().
static int send_snapshot(struct sender *s, const json_t *entry, const char *parent)
{
    const char *name = json_field_text(entry, "name");
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, s->home, name, &s->link.err);
    if (!r)
        r = send_offer(s, &source, entry, parent);
    int answer = r ? 0 : transfer_receive(&s->link);
    if (!r && answer != SNAPSHOT_STORED)
        r = answer == SNAPSHOT_WANTED ? send_files(s, &source, parent)
                                      : transfer_refuse(&s->link, "an unexpected response");
    if (!r && json_array_append(json_object_get(s->notes, "sent"), transfer_id_of(entry)) != 0)
        r = error_set(&s->link.err, EBADMSG, "its creation time is missing");
    if (r == -EBADMSG || r == -EINVAL || r == -ENOENT || r == -ESTALE || r == -EIO)
        return send_advise_removal(s, name);
    return r ? error_prefix(&s->link.err, "cannot send snapshot '%s'", name) : 0;
}

// Sends a snapshot after its ancestors. The list's order by creation time doesn't ensure that,
// because the clock may have been set back. `depth` stops a cycle in damaged records.
static int send_with_ancestors(struct sender *s, const json_t *list, const json_t *entry,
                               size_t depth)
{
    const char *name = json_field_text(entry, "parent");
    const json_t *parent = json_list_find(list, "name", name);
    if (!entry || transfer_is_noted(s->notes, "sent", entry) ||
        transfer_is_noted(s->notes, "stale", entry))
        return 0;
    if (depth > json_array_size(list))
        return error_set(&s->link.err, ELOOP, "snapshot '%s' is its own ancestor", name);
    int r = send_with_ancestors(s, list, parent, depth + 1);
    return r ? r : send_snapshot(s, entry, transfer_is_noted(s->notes, "sent", parent) ? name : "");
}

static int send_all(struct sender *s)
{
    struct error ignored = {0};
    auto_close int found = s->home ? snapshots_open(s->home, false, &ignored) : -ENOENT;
    if (found == -ENOENT)
        return 0;
    s->snapshots = transfer_lock(&s->link, s->home);
    if (s->snapshots < 0)
        return s->snapshots;
    s->notes = transfer_read_notes(s->snapshots);
    json_array_clear(json_object_get(s->notes, "sent"));
    json_auto_t *list = snapshot_tree_list(s->snapshots);
    json_auto_t *names = snapshot_list_names(s->home, &s->link.err);
    int r = names ? 0 : -s->link.err.code;
    for (size_t i = 0; i < json_array_size(names) && !r; i++) {
        const char *name = json_string_value(json_array_get(names, i));
        const json_t *entry = json_list_find(list, "name", name);
        if (!entry)
            error_set(&s->link.err, EBADMSG, "its metadata is unreadable");
        r = entry ? send_with_ancestors(s, list, entry, 0) : send_advise_removal(s, name);
    }
    if (!r)
        r = transfer_send(&s->link, SNAPSHOT_LIST_END, NULL, 0);
    return r ? r : transfer_expect(&s->link, SNAPSHOT_STORED);
}

void snapshot_send_serve(int socket, const struct snapshot_home *home)
{
    auto_free struct sender *s = calloc(1, sizeof(*s));
    if (!s)
        return;
    s->link.socket = socket;
    s->home = home;
    s->snapshots = -1;
    if (transfer_receive(&s->link) != SNAPSHOT_HELPER_BEGIN)
        return;
    if (send_all(s) || transfer_send(&s->link, SNAPSHOT_END, NULL, 0) ||
        transfer_expect(&s->link, SNAPSHOT_END))
        transfer_report(&s->link);
    else if (s->notes && transfer_receive(&s->link) == SNAPSHOT_HELPER_MIGRATED)
        // If this write fails, the snapshots count as not sent.
        snapshot_record_save(s->snapshots, TRANSFER_NOTES, s->notes);
    json_decref(s->notes);
    snapshot_tree_unlock(s->snapshots);
}

uint64_t snapshot_send_measure(const struct snapshot_home *home, const json_t *list)
{
    uint64_t bytes = 0;
    auto_free struct sender *s = calloc(1, sizeof(*s));
    for (size_t i = 0; s && i < json_array_size(list); i++) {
        const json_t *entry = json_array_get(list, i);
        auto_source struct snapshot_source source;
        s->home = home;
        s->link.measured = &bytes;
        if (snapshot_source_open(&source, home, json_field_text(entry, "name"), &s->link.err) == 0)
            send_files(s, &source, json_field_text(entry, "parent"));
    }
    return bytes;
}

// ---- the helper ----

struct send_arguments {
    char machine[NAME_LIMIT + 1];
    char runtime_dir[PATH_MAX]; // empty for the default
};

static int snapshot_send_run(void *arguments, struct error *err)
{
    const struct send_arguments *a = arguments;
    snapshot_send_serve(HELPER_SOCKET,
                        SNAPSHOTS_OF(*a->runtime_dir ? a->runtime_dir : NULL, a->machine));
    return 0;
}

HELPER_KIND(send_helper, .name = "ferry-snap-send", SNAPSHOT_HELPER_RIGHTS,
            .run = snapshot_send_run);

int snapshot_send_start(const char *runtime_dir, const char *machine, int *socket,
                        struct error *err)
{
    struct send_arguments a = {0};
    const struct helper_request request = {
        .kind = &send_helper, .arguments = &a, .size = sizeof(a)};
    snprintf(a.machine, sizeof(a.machine), "%s", machine);
    snprintf(a.runtime_dir, sizeof(a.runtime_dir), "%s", runtime_dir ? runtime_dir : "");
    return helper_start(&request, socket, err);
}
