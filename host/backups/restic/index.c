#include "host/backups/restic/index.h"

#include "base/array.h"
#include "host/backups/restic/scan.h"

enum { INDEX_FILE_LIMIT = 256 << 20, BLOBS_LIMIT = 1 << 28, FIRST_TABLE_SIZE = 1024 };
enum { ENTRY_SIZE = 37, COMPRESSED_ENTRY_SIZE = 41 }; // bytes for a blob in its pack's header

// Returns the blob's entry, or the empty one where it belongs.
static uint32_t *index_probe(const struct restic_index *index, const struct restic_id *id,
                             bool is_tree)
{
    for (size_t at = bytes_get_u64(id->bytes);; at++) {
        uint32_t *entry = &index->table[at & (index->table_size - 1)];
        const struct restic_blob *blob = *entry ? &index->blobs[*entry - 1] : NULL;
        if (!blob || (blob->is_tree == is_tree && restic_id_compare(&blob->id, id) == 0))
            return entry;
    }
}

const struct restic_blob *restic_index_find(const struct restic_index *index,
                                            const struct restic_id *id, bool is_tree)
{
    const uint32_t entry = index->count ? *index_probe(index, id, is_tree) : 0;
    return entry ? &index->blobs[entry - 1] : NULL;
}

static int index_grow_table(struct restic_index *index)
{
    const size_t size = index->table_size ? 4 * index->table_size : FIRST_TABLE_SIZE;
    uint32_t *table = calloc(size, sizeof(*table));
    if (!table)
        return -ENOMEM;
    free(index->table);
    index->table = table;
    index->table_size = size;
    for (uint32_t i = 0; i < index->count; i++)
        *index_probe(index, &index->blobs[i].id, index->blobs[i].is_tree) = i + 1;
    return 0;
}

int restic_index_add(struct restic_index *index, const struct restic_blob *blob)
{
    if (index->count == BLOBS_LIMIT || array_reserve(index->blobs, index->count, index->capacity) ||
        (index->count >= index->table_size / 2 && index_grow_table(index)))
        return -ENOMEM;
    uint32_t *entry = index_probe(index, &blob->id, blob->is_tree);
    if (*entry)
        return -EEXIST;
    index->blobs[index->count++] = *blob;
    *entry = (uint32_t)index->count;
    return 0;
}

// Only the last blob can be removed, because no search for another blob passes its entry.
static void index_remove_last(struct restic_index *index)
{
    const struct restic_blob *blob = &index->blobs[--index->count];
    *index_probe(index, &blob->id, blob->is_tree) = 0;
}

// ---- index files ----

static struct restic_blob index_parse_blob(struct byte_reader *in)
{
    struct restic_blob blob = {0};
    for (scan_expect(in, '{'); scan_next(in, '}');) {
        if (scan_key(in, "id"))
            blob.id = scan_id(in);
        else if (scan_key(in, "type"))
            blob.is_tree = !scan_word(in, "data") && scan_word(in, "tree");
        else if (scan_key(in, "offset"))
            blob.offset = (uint32_t)scan_number(in, UINT32_MAX);
        else if (scan_key(in, "length"))
            blob.length = (uint32_t)scan_number(in, UINT32_MAX);
        else if (scan_key(in, "uncompressed_length"))
            blob.plain_length = (uint32_t)scan_number(in, UINT32_MAX);
        else
            scan_skip_member(in);
    }
    in->failed |= blob.length < RESTIC_OVERHEAD;
    return blob;
}

static struct restic_entry *index_search_pack(const struct restic_index *index,
                                              const struct restic_id *id)
{
    if (!index->packs.count)
        return NULL;
    return bsearch(id, index->packs.entries, index->packs.count, sizeof(struct restic_entry),
                   restic_id_compare);
}

static void index_parse_report(struct restic_index *index, struct byte_reader *in)
{
    index->has_read_report = true;
    for (scan_expect(in, '['); scan_next(in, ']');) {
        const struct restic_id id = scan_id(in);
        struct restic_entry *pack = index_search_pack(index, &id);
        if (!pack || pack->is_damaged)
            continue;
        pack->is_damaged = true;
        index->reported_packs++;
    }
}

// Reads ahead in a copy of the cursor, because the ID may follow the blobs.
static const struct restic_entry *index_find_pack(struct restic_index *index, struct byte_reader in)
{
    char name[RESTIC_ID_TEXT_SIZE];
    for (scan_expect(&in, '{'); scan_next(&in, '}') && !scan_key(&in, "id");)
        scan_skip_member(&in);
    const struct restic_id id = scan_id(&in);
    const struct restic_entry *pack = index_search_pack(index, &id);
    if (!pack)
        error_set(&index->damage, EBADMSG, "file 'data/%s' is missing",
                  restic_id_format(&id, name));
    return pack;
}

static int index_parse_pack(struct restic_index *index, struct byte_reader *in)
{
    char name[RESTIC_ID_TEXT_SIZE];
    const struct restic_entry *pack = index_find_pack(index, *in);
    const size_t count_before = index->count;
    uint64_t size = RESTIC_OVERHEAD + sizeof(uint32_t); // of a pack without blobs
    for (scan_expect(in, '{'); scan_next(in, '}');) {
        if (!pack || !scan_key(in, "blobs")) {
            scan_skip_member(in);
            continue;
        }
        for (scan_expect(in, '['); scan_next(in, ']');) {
            struct restic_blob blob = index_parse_blob(in);
            blob.pack = (uint32_t)(pack - index->packs.entries);
            size +=
                (uint64_t)blob.length + (blob.plain_length ? COMPRESSED_ENTRY_SIZE : ENTRY_SIZE);
            if (!in->failed && (uint64_t)blob.offset + blob.length <= pack->size &&
                restic_index_add(index, &blob) == -ENOMEM)
                return -ENOMEM;
        }
    }
    if (!pack || size <= pack->size)
        return 0;
    error_set(&index->damage, EBADMSG, "file 'data/%s' is truncated",
              restic_id_format(&pack->id, name));
    while (index->is_for_writing && index->count > count_before)
        index_remove_last(index);
    return 0;
}

int restic_index_parse(struct restic_index *index, struct byte_reader *in)
{
    int r = 0;
    for (scan_expect(in, '{'); !r && scan_next(in, '}');) {
        if (scan_key(in, RESTIC_DAMAGE_KEY))
            index_parse_report(index, in);
        else if (!scan_key(in, "packs"))
            scan_skip_member(in);
        else if (!scan_null(in))
            for (scan_expect(in, '['); !r && scan_next(in, ']');)
                r = index_parse_pack(index, in);
    }
    return in->failed ? -EBADMSG : r;
}

static int index_visit_file(void *opaque, const struct restic_id *id, struct byte_reader *text)
{
    struct restic_index *index = opaque;
    struct restic_folder *reports = &index->reports;
    const size_t count_before = index->count;
    index->has_read_report = false;
    int r = restic_index_parse(index, text);
    if (r || !index->has_read_report || index->count != count_before)
        return r;
    if (array_reserve(reports->entries, reports->count, reports->capacity))
        return -ENOMEM;
    reports->entries[reports->count++] = (struct restic_entry){.id = *id};
    return 0;
}

int restic_index_load(struct restic_index *index, struct restic_session *session, struct error *err)
{
    const struct restic_visit visit = {"index", INDEX_FILE_LIMIT, index_visit_file, index,
                                       .damage = &index->damage};
    struct restic_storage *storage = &session->storage;
    struct restic_folder files = {0};
    // Other backups write a pack before its index. In this order, none of their packs seems
    // missing.
    int r = storage->ops->list(storage, "index", &files, err);
    if (!r)
        r = storage->ops->list(storage, "data", &index->packs, err);
    if (!r && index->packs.count)
        qsort(index->packs.entries, index->packs.count, sizeof(struct restic_entry),
              restic_id_compare);
    if (!r)
        r = restic_session_visit(session, &files, &visit, err);
    free(files.entries);
    return r;
}
