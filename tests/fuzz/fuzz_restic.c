// Bytes as an index file, a tree, a server's list and a time of a backup repository.
#include <stdlib.h>

#include "host/backups/restic/tree.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void fuzz_index(struct byte_reader in)
{
    // The storage has one pack, whose ID is zero.
    struct restic_index index = {.packs = {calloc(1, sizeof(struct restic_entry)), 1, 1}};
    index.packs.entries->size = 1 << 20;
    index.is_for_writing = true;
    restic_index_parse(&index, &in);
    for (const struct restic_blob *blob = index.blobs; blob && blob < index.blobs + index.count;
         blob++)
        if (blob->pack || blob->length < RESTIC_OVERHEAD ||
            restic_index_find(&index, &blob->id, blob->is_tree) != blob)
            abort();
    free(index.packs.entries);
    free(index.reports.entries);
    free(index.blobs);
    free(index.table);
}

static void fuzz_tree(struct byte_reader in)
{
    struct restic_tree tree = {0};
    const int r = restic_tree_parse(&tree, &in);
    for (const struct restic_file *file = tree.files; !r && file < tree.files + tree.count; file++)
        if (strchr(file->name, '/') || file->blocks.count != restic_block_count(file->size))
            abort();
    restic_tree_free(&tree);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct byte_reader in = {.data = data, .length = size};
    struct restic_folder list = {0};
    char text[RESTIC_TIME_SIZE] = "";
    fuzz_index(in);
    fuzz_tree(in);
    restic_rest_parse_list(&in, &list);
    free(list.entries);
    memcpy(text, data, size < sizeof(text) ? size : sizeof(text) - 1);
    const uint64_t ns = restic_time_parse(text);
    if (restic_time_parse(restic_time_format(ns, text)) != ns)
        abort();
    return 0;
}
