#include "host/backups/restic/blobs.h"

enum {
    PACK_SIZE = 16 << 20, // restic's default
    PACK_BLOBS = 4096,
    // After an interruption, the next backup reuses the blobs that index files list.
    INDEX_BLOBS = 8192,
    COMPRESSED_DATA = 2, // types in a pack's header
    COMPRESSED_TREE = 3,
};

// Saves an index file if at least so many blobs wait for one.
static int blobs_save_index(struct restic_blobs *blobs, struct restic_session *session,
                            size_t least, struct error *err)
{
    struct restic_id id;
    json_t *packs = NULL;
    pthread_mutex_lock(&blobs->lock);
    if (blobs->unlisted_blobs >= least) {
        packs = blobs->unlisted;
        blobs->unlisted = NULL;
        blobs->unlisted_blobs = 0;
    }
    pthread_mutex_unlock(&blobs->lock);
    if (!packs)
        return 0;
    json_auto_t *file = json_pack("{s:o}", "packs", packs);
    return restic_session_save_json(session, "index", file, &id, err);
}

// Takes over `entries`.
static int blobs_note_pack(struct restic_blobs *blobs, const struct restic_id *id, json_t *entries,
                           struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    pthread_mutex_lock(&blobs->lock);
    if (!blobs->unlisted)
        blobs->unlisted = json_array();
    blobs->unlisted_blobs += json_array_size(entries);
    int r = json_array_append_new(
        blobs->unlisted,
        json_pack("{s:s, s:o}", "id", restic_id_format(id, name), "blobs", entries));
    pthread_mutex_unlock(&blobs->lock);
    return r ? error_set(err, ENOMEM, "out of memory") : 0;
}

// A pack has its blobs, its encrypted header, and the header's length. Empties `pack`.
static int blobs_save_pack(struct restic_blobs *blobs, struct restic_session *session,
                           struct restic_pack *pack, struct error *err)
{
    struct byte_writer *out = &pack->contents;
    const size_t begin = out->length;
    byte_writer_reserve(out, RESTIC_NONCE_SIZE);
    byte_writer_bytes(out, pack->header.data, pack->header.length);
    restic_encrypt(session->key, out, begin);
    byte_writer_u32(out, (uint32_t)(out->length - begin));
    const struct restic_id id = restic_id_of(out->data, out->length);
    int r = out->failed || pack->header.failed
                ? error_set(err, ENOMEM, "out of memory")
                : session->storage.ops->save(&session->storage, "data", &id, out, err);
    if (r)
        json_decref(pack->blobs);
    else
        r = blobs_note_pack(blobs, &id, pack->blobs, err);
    blobs->added += out->length;
    byte_writer_free(out);
    byte_writer_free(&pack->header);
    *pack = (struct restic_pack){0};
    return r ? r : blobs_save_index(blobs, session, INDEX_BLOBS, err);
}

// Returns whether the pack must be saved now, which also reports a lack of memory.
static bool blobs_append(struct restic_pack *pack, const struct restic_blob *blob,
                         const struct byte_writer *stored)
{
    char name[RESTIC_ID_TEXT_SIZE];
    if (!pack->blobs) {
        pack->blobs = json_array();
        byte_writer_reserve(&pack->contents, PACK_SIZE); // so that it needn't move as it grows
        byte_writer_reset(&pack->contents);
    }
    json_t *entry = json_pack(
        "{s:s, s:s, s:I, s:I, s:I}", "id", restic_id_format(&blob->id, name), "type",
        blob->is_tree ? "tree" : "data", "offset", (json_int_t)pack->contents.length, "length",
        (json_int_t)stored->length, "uncompressed_length", (json_int_t)blob->plain_length);
    pack->contents.failed |= json_array_append_new(pack->blobs, entry) != 0 || stored->failed;
    byte_writer_bytes(&pack->contents, stored->data, stored->length);
    byte_writer_u8(&pack->header, blob->is_tree ? COMPRESSED_TREE : COMPRESSED_DATA);
    byte_writer_u32(&pack->header, (uint32_t)stored->length);
    byte_writer_u32(&pack->header, blob->plain_length);
    byte_writer_bytes(&pack->header, &blob->id, sizeof(blob->id));
    return pack->contents.failed || pack->contents.length >= PACK_SIZE - (1 << 20) ||
           json_array_size(pack->blobs) == PACK_BLOBS;
}

int restic_blobs_store_copy(struct restic_blobs *blobs, struct restic_session *session,
                            const struct restic_blob *blob, const void *bytes, struct error *err)
{
    struct restic_pack *filling = &blobs->filling[blob->is_tree];
    byte_writer_reset(&session->stored);
    byte_writer_reserve(&session->stored, RESTIC_NONCE_SIZE);
    restic_compress(&session->codec, bytes, blob->plain_length, &session->stored);
    restic_encrypt(session->key, &session->stored, 0);
    pthread_mutex_lock(&blobs->lock);
    const bool is_full = blobs_append(filling, blob, &session->stored);
    struct restic_pack pack = *filling;
    if (is_full)
        *filling = (struct restic_pack){0};
    pthread_mutex_unlock(&blobs->lock);
    return is_full ? blobs_save_pack(blobs, session, &pack, err) : 0;
}

// A second copy of a damaged blob wouldn't help, because `restic prune` might keep the first one.
static int blobs_refuse_pack(const struct restic_entry *pack, struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    return error_set(
        err, EBADMSG,
        "file 'data/%s' is corrupt. Take a new backup to replace the file (on append-only storage, "
        "first move the file out of the repository and run `restic rebuild-index`)",
        restic_id_format(&pack->id, name));
}

int restic_blobs_store(struct restic_blobs *blobs, struct restic_session *session, bool is_tree,
                       const void *bytes, size_t length, const struct restic_id *id,
                       struct error *err)
{
    const struct restic_blob blob = {
        .id = *id, .pack = RESTIC_NEW_PACK, .plain_length = (uint32_t)length, .is_tree = is_tree};
    pthread_mutex_lock(&blobs->lock);
    int r = restic_index_add(&blobs->index, &blob);
    const uint32_t pack =
        r == -EEXIST ? restic_index_find(&blobs->index, id, is_tree)->pack : RESTIC_NEW_PACK;
    const bool is_damaged = pack != RESTIC_NEW_PACK && blobs->index.packs.entries[pack].is_damaged;
    pthread_mutex_unlock(&blobs->lock);
    if (r == -EEXIST)
        return is_damaged ? blobs_refuse_pack(&blobs->index.packs.entries[pack], err) : 0;
    r = r ? error_set(err, ENOMEM, "out of memory")
          : restic_blobs_store_copy(blobs, session, &blob, bytes, err);
    if (r)
        blobs->has_failed = true;
    return r;
}

int restic_blobs_flush(struct restic_blobs *blobs, struct restic_session *session,
                       struct error *err)
{
    int r = blobs->has_failed ? error_set(err, EIO, "some data could not be stored") : 0;
    for (unsigned i = 0; i < 2 && !r; i++)
        if (blobs->filling[i].blobs)
            r = blobs_save_pack(blobs, session, &blobs->filling[i], err);
    if (!r)
        r = blobs_save_index(blobs, session, 1, err);
    blobs->has_failed = r != 0;
    return r;
}

static int blobs_decode(struct restic_session *session, const struct restic_blob *blob,
                        struct byte_reader *plain)
{
    if (!restic_decrypt(session->key, session->stored.data, session->stored.length, plain))
        return -EBADMSG;
    if (blob->plain_length) {
        byte_writer_reset(&session->plain);
        int r = restic_decompress(&session->codec, plain->data, plain->length, blob->plain_length,
                                  &session->plain);
        if (r)
            return r;
        byte_reader_init(plain, session->plain.data, session->plain.length);
    }
    const struct restic_id found = restic_id_of(plain->data, plain->length);
    return restic_id_compare(&found, &blob->id) ? -EBADMSG : 0;
}

int restic_blobs_load(struct restic_blobs *blobs, struct restic_session *session, bool is_tree,
                      const struct restic_id *id, size_t limit, struct byte_reader *plain,
                      struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    pthread_mutex_lock(&blobs->lock);
    const struct restic_blob *found = restic_index_find(&blobs->index, id, is_tree);
    const struct restic_blob blob = found ? *found : (struct restic_blob){.pack = RESTIC_NEW_PACK};
    pthread_mutex_unlock(&blobs->lock);
    if (blob.pack == RESTIC_NEW_PACK)
        return error_set(err, EBADMSG,
                         "data block %.8s is missing. To try to recover the "
                         "block, run: restic rebuild-index",
                         restic_id_format(id, name));
    // Compression can make a blob a little longer.
    if (blob.plain_length > limit ||
        blob.length - RESTIC_OVERHEAD > (blob.plain_length ? limit + limit / 64 + 128 : limit))
        return error_set(err, EBADMSG, "blob %.8s is too large", restic_id_format(id, name));
    struct restic_entry *pack = &blobs->index.packs.entries[blob.pack];
    const struct restic_range range = {.offset = blob.offset, .length = blob.length};
    int r = session->storage.ops->load(&session->storage, "data", &pack->id, range,
                                       &session->stored, err);
    if (!r) {
        r = blobs_decode(session, &blob, plain);
        if (r && r != -EBADMSG)
            return error_set(err, ENOMEM, "out of memory");
    }
    if (r != -EBADMSG)
        return r;
    pthread_mutex_lock(&blobs->lock);
    pack->is_damaged = true;
    pthread_mutex_unlock(&blobs->lock);
    return blobs_refuse_pack(pack, err);
}
