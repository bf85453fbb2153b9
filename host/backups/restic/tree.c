#include "host/backups/restic/tree.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/array.h"
#include "base/ids.h"
#include "host/backups/restic/scan.h"

#define DISK_SUFFIX    ".raw"
#define DIRECTORY_MODE (1u << 31 | 0700) // as Go's fs.FileMode
#define TREE_LIMIT     (RESTIC_SIZE_LIMIT / RESTIC_BLOCK * (RESTIC_ID_TEXT_SIZE + 3))

void restic_tree_free(struct restic_tree *tree)
{
    for (unsigned i = 0; i < tree->count; i++)
        free(tree->files[i].blocks.ids);
    *tree = (struct restic_tree){0};
}

const struct restic_file *restic_tree_find(const struct restic_tree *tree, const char *name)
{
    for (unsigned i = 0; i < tree->count; i++)
        if (strcmp(tree->files[i].name, name) == 0)
            return &tree->files[i];
    return NULL;
}

// ---- reading ----

static int tree_parse_content(struct restic_ids *blocks, struct byte_reader *in)
{
    if (scan_null(in))
        return 0;
    for (scan_expect(in, '['); scan_next(in, ']');) {
        if (array_reserve(blocks->ids, blocks->count, blocks->capacity))
            return -ENOMEM;
        blocks->ids[blocks->count++] = scan_id(in);
    }
    return 0;
}

static int tree_parse_node(struct restic_file *file, struct byte_reader *in)
{
    const char *name = "";
    size_t length = 0;
    int r = 0;
    for (scan_expect(in, '{'); !r && scan_next(in, '}');) {
        if (scan_key(in, "name")) {
            name = scan_string(in, &length);
        } else if (scan_key(in, "size")) {
            file->size = scan_number(in, RESTIC_SIZE_LIMIT);
        } else if (scan_key(in, "content")) {
            r = tree_parse_content(&file->blocks, in);
        } else if (scan_key(in, "subtree")) {
            file->subtree = scan_id(in);
            file->has_subtree = true;
        } else {
            scan_skip_member(in);
        }
    }
    if (length < sizeof(file->name))
        memcpy(file->name, name, length);
    return r || (name_is_valid(file->name) && file->blocks.count == restic_block_count(file->size))
               ? r
               : -EBADMSG;
}

int restic_tree_parse(struct restic_tree *tree, struct byte_reader *in)
{
    int r = 0;
    for (scan_expect(in, '{'); !r && scan_next(in, '}');) {
        if (!scan_key(in, "nodes")) {
            scan_skip_member(in);
            continue;
        }
        for (scan_expect(in, '['); !r && scan_next(in, ']');)
            r = tree->count < RESTIC_TREE_FILES ? tree_parse_node(&tree->files[tree->count++], in)
                                                : -EBADMSG;
    }
    return in->failed ? -EBADMSG : r;
}

static int tree_explain(int result, struct error *err)
{
    if (result == -EBADMSG)
        return error_set(err, EBADMSG, "the backup has an unexpected file layout");
    return result ? error_set(err, ENOMEM, "out of memory") : 0;
}

static int tree_load_directory(struct restic_tree *tree, struct restic_blobs *blobs,
                               struct restic_session *session, const struct restic_id *id,
                               struct error *err)
{
    struct byte_reader text;
    int r = restic_blobs_load(blobs, session, true, id, TREE_LIMIT, &text, err);
    if (!r)
        r = tree_explain(restic_tree_parse(tree, &text), err);
    byte_writer_free(&session->plain); // it may be huge
    return r;
}

int restic_tree_load(struct restic_tree *tree, struct restic_blobs *blobs,
                     struct restic_session *session, const struct restic_id *root,
                     struct error *err)
{
    int r = tree_load_directory(tree, blobs, session, root, err);
    for (unsigned i = 0; i < tree->count && !r; i++) {
        struct restic_file *file = &tree->files[i];
        struct restic_tree below = {0};
        if (!file->has_subtree)
            continue;
        r = tree_load_directory(&below, blobs, session, &file->subtree, err);
        if (!r && (file->size || below.count != 1 || below.files[0].has_subtree))
            r = tree_explain(-EBADMSG, err);
        if (!r) {
            below.files[0].has_subtree = true;
            below.files[0].subtree = file->subtree;
            *file = below.files[--below.count];
        }
        restic_tree_free(&below);
    }
    if (r)
        restic_tree_free(tree);
    return r;
}

// ---- writing ----

static void tree_print_text(struct byte_writer *out, const char *text)
{
    byte_writer_bytes(out, text, strlen(text));
}

static void tree_print_id(struct byte_writer *out, const char *before, const struct restic_id *id)
{
    char text[RESTIC_ID_TEXT_SIZE];
    tree_print_text(out, before);
    byte_writer_u8(out, '"');
    tree_print_text(out, restic_id_format(id, text));
    byte_writer_u8(out, '"');
}

// The members have restic's own order, which `restic rewrite` insists on.
static void tree_print_node(struct byte_writer *out, const struct restic_file *file,
                            const char *time)
{
    const bool is_directory = file->has_subtree;
    char text[400];
    snprintf(text, sizeof(text),
             "{\"name\":\"%.*s\",\"type\":\"%s\",\"mode\":%u,\"mtime\":\"%.19sZ\",\"atime\":\"%."
             "19sZ\",\"ctime\":\"%.19sZ\",\"uid\":0,\"gid\":0,",
             (int)(strlen(file->name) - (is_directory ? strlen(DISK_SUFFIX) : 0)), file->name,
             is_directory ? "dir" : "file", is_directory ? DIRECTORY_MODE : 0600, time, time, time);
    tree_print_text(out, text);
    if (is_directory) {
        tree_print_id(out, "\"content\":null,\"subtree\":", &file->subtree);
        tree_print_text(out, "}");
        return;
    }
    snprintf(text, sizeof(text), "\"size\":%" PRIu64 ",\"content\":[", file->size);
    tree_print_text(out, text);
    for (size_t i = 0; i < file->blocks.count; i++)
        tree_print_id(out, i ? "," : "", &file->blocks.ids[i]);
    tree_print_text(out, "]}");
}

static int tree_store_directory(const struct restic_file *files, unsigned count, const char *time,
                                struct restic_blobs *blobs, struct restic_session *session,
                                struct restic_id *id, struct error *err)
{
    struct byte_writer out = {0};
    tree_print_text(&out, "{\"nodes\":[");
    for (unsigned i = 0; i < count; i++) {
        tree_print_text(&out, i ? "," : "");
        tree_print_node(&out, &files[i], time);
    }
    tree_print_text(&out, "]}\n");
    *id = restic_id_of(out.data, out.length);
    int r = out.failed ? tree_explain(-ENOMEM, err)
                       : restic_blobs_store(blobs, session, true, out.data, out.length, id, err);
    byte_writer_free(&out);
    return r;
}

static int tree_compare_names(const void *a, const void *b)
{
    return strcmp(((const struct restic_file *)a)->name, ((const struct restic_file *)b)->name);
}

int restic_tree_store(struct restic_tree *tree, const struct restic_tree *parent, const char *time,
                      struct restic_blobs *blobs, struct restic_session *session,
                      struct restic_id *root, struct error *err)
{
    int r = 0;
    qsort(tree->files, tree->count, sizeof(tree->files[0]), tree_compare_names);
    for (unsigned i = 0; i < tree->count && !r; i++) {
        struct restic_file *file = &tree->files[i];
        const struct restic_file *old = restic_tree_find(parent, file->name);
        if (strcmp(strchrnul(file->name, '.'), DISK_SUFFIX) != 0)
            continue;
        if (old && old->has_subtree && old->size && old->size == file->size &&
            memcmp(old->blocks.ids, file->blocks.ids, old->blocks.count * sizeof(*root)) == 0)
            file->subtree = old->subtree;
        else
            r = tree_store_directory(file, 1, time, blobs, session, &file->subtree, err);
        file->has_subtree = true;
    }
    return r ? r : tree_store_directory(tree->files, tree->count, time, blobs, session, root, err);
}
