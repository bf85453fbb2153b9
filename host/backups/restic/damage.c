#include "host/backups/restic/damage.h"

#include "base/cleanup.h"

enum { PACK_LIMIT = 256 << 20 }; // bytes; restic's packs have at most 128 MiB

// Returns a new array with the IDs of the damaged packs.
static json_t *damage_list_packs(const struct restic_index *index)
{
    char name[RESTIC_ID_TEXT_SIZE];
    json_t *list = json_array();
    for (size_t i = 0; i < index->packs.count; i++)
        if (index->packs.entries[i].is_damaged)
            json_array_append_new(list,
                                  json_string(restic_id_format(&index->packs.entries[i].id, name)));
    return list;
}

static int damage_save_report(struct restic_session *session, json_t *packs, struct restic_id *id,
                              struct error *err)
{
    json_auto_t *report = json_pack("{s:O, s:[]}", RESTIC_DAMAGE_KEY, packs, "packs");
    return restic_session_save_json(session, "index", report, id, err);
}

int restic_damage_report(struct restic_blobs *blobs, struct restic_session *session,
                         struct error *err)
{
    json_auto_t *packs = damage_list_packs(&blobs->index);
    struct restic_id id;
    if (json_array_size(packs) <= blobs->index.reported_packs)
        return 0;
    return damage_save_report(session, packs, &id, err);
}

// A read may have failed only once. A pack's name is the checksum of its contents.
static int damage_check_again(struct restic_session *session, struct restic_entry *pack,
                              struct error *err)
{
    struct error why = {0};
    int r = session->storage.ops->load(
        &session->storage, "data", &pack->id,
        (struct restic_range){.length = PACK_LIMIT, .is_whole = true}, &session->stored, &why);
    if (r && r != -EBADMSG) {
        *err = why;
        return r;
    }
    const struct restic_id found = restic_id_of(session->stored.data, session->stored.length);
    pack->is_damaged = r || restic_id_compare(&found, &pack->id) != 0;
    return 0;
}

static int damage_copy_blob(struct restic_blobs *blobs, struct restic_session *session,
                            const struct restic_blob *blob, struct error *err)
{
    struct byte_reader plain;
    struct error why = {0};
    int r = restic_blobs_load(blobs, session, blob->is_tree, &blob->id, PACK_LIMIT, &plain, &why);
    if (r == -EBADMSG)
        return 0;
    if (r) {
        *err = why;
        return r;
    }
    auto_free uint8_t *bytes = malloc(plain.length + 1); // storing uses the session's buffers
    if (!bytes)
        return error_set(err, ENOMEM, "out of memory");
    memcpy(bytes, plain.data, plain.length);
    const struct restic_blob copy = {
        .id = blob->id, .plain_length = (uint32_t)plain.length, .is_tree = blob->is_tree};
    return restic_blobs_store_copy(blobs, session, &copy, bytes, err);
}

// A pack of which the index has no blob, such as one that is cut off, is in no new backup's way.
static int damage_replace_pack(struct restic_blobs *blobs, struct restic_session *session,
                               size_t position, unsigned *removed, struct error *err)
{
    const struct restic_index *index = &blobs->index;
    bool is_used = false;
    int r = 0;
    for (size_t i = 0; i < index->count && !r; i++) {
        if (index->blobs[i].pack != position)
            continue;
        is_used = true;
        r = damage_copy_blob(blobs, session, &index->blobs[i], err);
    }
    if (r || !is_used)
        return r;
    r = restic_blobs_flush(blobs, session, err);
    if (!r)
        r = session->storage.ops->discard(&session->storage, "data",
                                          &index->packs.entries[position].id, err);
    *removed += !r;
    return r;
}

static bool damage_discard_report(struct restic_session *session, const struct restic_id *id)
{
    int r = session->storage.ops->discard(&session->storage, "index", id, &(struct error){0});
    return !r || r == -ENOENT;
}

int restic_damage_salvage(struct restic_blobs *blobs, struct restic_session *session,
                          unsigned *removed, struct error *err)
{
    struct restic_index *index = &blobs->index;
    struct restic_id report;
    int r = 0;
    *removed = 0;
    for (size_t i = 0; i < index->packs.count && !r; i++)
        if (index->packs.entries[i].is_damaged)
            r = damage_check_again(session, &index->packs.entries[i], err);
    json_auto_t *packs = damage_list_packs(index);
    const bool has_damage = json_array_size(packs);
    index->reported_packs = json_array_size(packs);
    // Replacing the reports first shows whether the storage lets files be removed at all.
    if (!r && has_damage)
        r = damage_save_report(session, packs, &report, err);
    for (size_t i = 0; i < index->reports.count && !r; i++)
        if (!damage_discard_report(session, &index->reports.entries[i].id))
            return 0;
    for (size_t i = 0; i < index->packs.count && !r; i++)
        if (index->packs.entries[i].is_damaged)
            r = damage_replace_pack(blobs, session, i, removed, err);
    if (!r && has_damage)
        damage_discard_report(session, &report);
    return r;
}
