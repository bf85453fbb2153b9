#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/text/message.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "host/snapshots/transfer_internal.h"

enum { LOCK_MS = 10000, LOCK_PAUSE_MS = 50, REMOVED_LIMIT = 4096 };

int transfer_send(struct transfer_link *link, enum snapshot_message kind, const void *contents,
                  size_t length)
{
    struct iovec parts[] = {{&(uint8_t){(uint8_t)kind}, 1}, {(void *)(uintptr_t)contents, length}};
    if (length >= SNAPSHOT_MESSAGE_LIMIT)
        return error_set(&link->err, EMSGSIZE, "the metadata is too large");
    if (link->measured) {
        *link->measured += length;
        return 0;
    }
    return sendmsg(link->socket, &(struct msghdr){.msg_iov = parts, .msg_iovlen = 2},
                   MSG_NOSIGNAL) < 0
               ? error_set_errno(&link->err, errno, "cannot send data to the machine process")
               : 0;
}

int transfer_receive(struct transfer_link *link)
{
    ssize_t n = recv(link->socket, link->message, sizeof(link->message), 0);
    byte_reader_init(&link->contents, link->message, n > 0 ? (size_t)n : 0);
    return byte_reader_u8(&link->contents);
}

int transfer_refuse(struct transfer_link *link, const char *what)
{
    return error_set(&link->err, EPROTO, "the other host sent %s", what);
}

int transfer_expect(struct transfer_link *link, enum snapshot_message kind)
{
    return link->measured || transfer_receive(link) == (int)kind
               ? 0
               : transfer_refuse(link, "an unexpected message");
}

void transfer_report(struct transfer_link *link)
{
    char text[sizeof(link->err.message)];
    message_format(text, sizeof(text), "%s. To skip all snapshots, pass --no-snapshots",
                   link->err.message);
    transfer_send(link, SNAPSHOT_HELPER_ERROR, text, strlen(text));
}

int transfer_lock(struct transfer_link *link, const struct snapshot_home *home)
{
    struct retry retry = retry_begin(LOCK_MS, LOCK_PAUSE_MS);
    for (;;) {
        link->err = (struct error){0};
        int fd = snapshots_lock(home, &link->err);
        if (fd != -EBUSY || !retry_pause(&retry))
            return fd;
    }
}

json_t *transfer_id_of(const json_t *snapshot)
{
    return json_object_get(snapshot, "created_ns");
}

const struct disk_config *transfer_open_parent_disk(const struct snapshot_source *parent,
                                                    unsigned number, struct block_reader *reader,
                                                    struct error *err)
{
    for (unsigned i = 0; parent && i < parent->then.disk_count; i++) {
        const struct disk_config *disk = &parent->then.disks[i];
        if (disk->number == number && !disk->read_only)
            return snapshot_source_open_disk(parent, disk, false, reader, err) ? NULL : disk;
    }
    error_set(err, ENOENT, "disk not found in the parent snapshot");
    return NULL;
}

json_t *transfer_read_notes(int snapshots)
{
    json_t *notes = snapshot_tree_read_file(snapshots, TRANSFER_NOTES, NULL);
    if (json_is_array(json_object_get(notes, "sent")) &&
        json_is_array(json_object_get(notes, "stale")))
        return notes;
    json_decref(notes);
    return json_pack("{s:[], s:[]}", "sent", "stale");
}

bool transfer_is_noted(const json_t *notes, const char *list, const json_t *snapshot)
{
    return json_list_has_value(json_object_get(notes, list), transfer_id_of(snapshot));
}

void transfer_note_removal(int snapshots, const char *name)
{
    json_auto_t *notes = snapshot_tree_read_file(snapshots, TRANSFER_NOTES, NULL);
    json_auto_t *record = notes ? snapshot_tree_read(snapshots, name, NULL) : NULL;
    if (!json_object_get(notes, "removed"))
        json_object_set_new(notes, "removed", json_array());
    json_t *removed = json_object_get(notes, "removed");
    if (json_array_size(removed) >= REMOVED_LIMIT)
        json_array_remove(removed, 0);
    if (json_array_append(removed, transfer_id_of(record)) == 0)
        snapshot_record_save(snapshots, TRANSFER_NOTES, notes);
}

// Skips snapshots that still exist. A removal is recorded before it happens, and may have been
// interrupted.
json_t *snapshot_transfer_list_removed(const struct snapshot_home *home)
{
    json_t *removed = json_array(), *value;
    size_t i;
    auto_close int snapshots = snapshots_open(home, false, NULL);
    if (snapshots < 0)
        return removed;
    json_auto_t *notes = transfer_read_notes(snapshots), *list = snapshot_tree_list(snapshots);
    json_auto_t *present = json_array();
    json_array_foreach (list, i, value)
        json_array_append(present, transfer_id_of(value));
    json_array_foreach (json_object_get(notes, "removed"), i, value)
        if (!json_list_has_value(present, value))
            json_array_append(removed, value);
    return removed;
}

uint64_t snapshot_transfer_find_arrived(const struct snapshot_home *home, const char *name)
{
    auto_close int snapshots = snapshots_open(home, false, NULL);
    if (snapshots < 0 || !snapshot_name_is_valid(name))
        return 0;
    json_auto_t *notes = transfer_read_notes(snapshots);
    json_auto_t *record = snapshot_tree_read(snapshots, name, NULL);
    return transfer_is_noted(notes, "arrived", record)
               ? (uint64_t)json_integer_value(transfer_id_of(record))
               : 0;
}

bool snapshot_transfer_is_stale(const struct snapshot_home *home, const json_t *snapshot)
{
    auto_close int snapshots = snapshots_open(home, false, NULL);
    json_auto_t *notes = transfer_read_notes(snapshots);
    return transfer_is_noted(notes, "stale", snapshot);
}

// ---- after the migration ----

bool snapshot_transfer_has_sent_all(const struct snapshot_home *home)
{
    struct error ignored = {0};
    auto_close int snapshots = snapshots_open(home, false, &ignored);
    if (snapshots < 0)
        return snapshots == -ENOENT;
    json_auto_t *notes = transfer_read_notes(snapshots),
                *names = snapshot_list_names(home, &ignored);
    for (size_t i = 0; i < json_array_size(names); i++) {
        json_auto_t *record =
            snapshot_tree_read(snapshots, json_string_value(json_array_get(names, i)), NULL);
        if (!transfer_is_noted(notes, "sent", record))
            return false;
    }
    return names != NULL;
}

// The sender holds the lock until it has written TRANSFER_NOTES, so that file is up to date here.
int snapshot_transfer_lock_sent(const struct snapshot_home *home, int *lock, struct error *err)
{
    struct transfer_link link = {.socket = -1};
    *lock = transfer_lock(&link, home);
    if (*lock < 0)
        return error_set(err, -*lock, "%s", link.err.message);
    return snapshot_transfer_has_sent_all(home)
               ? 0
               : error_set(err, EPERM, "some snapshots of '%s' weren't migrated with the machine",
                           home->machine);
}
