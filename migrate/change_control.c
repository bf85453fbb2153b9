#include "migrate/change_control.h"

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/json_fields.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_migration.h"

enum { LIMIT_MS = 10000 }; // so that a backup that hangs or was killed doesn't slow the guest

int change_control_check(struct machine *machine, struct error *err)
{
    const enum machine_state state = machine_state(machine);
    if (machine_is_held(machine))
        return error_refuse(err, "busy", EBUSY,
                            "a migration, snapshot or backup of this machine is in progress");
    if (state == MACHINE_STOPPED)
        return error_set(err, EBUSY, "the machine stopped or migrated");
    if (state != MACHINE_RUNNING && state != MACHINE_PAUSED)
        return error_set(err, EBUSY, "the machine is %s", machine_state_name(state));
    if (machine_is_in_doubt(machine))
        return error_set(err, EBUSY, "the machine may be running on the migration destination");
    return 0;
}

struct change_request {
    struct machine *machine;
    unsigned disk;
    const struct change_map *map;
    struct stat file, overlay; // of the image, and of its map if it is an overlay
    struct error err;
};

// Finds the disk of a request, and gives it a map if it has none.
static int change_request_begin(struct change_request *c, const struct change_control *changes,
                                const json_t *params)
{
    const char *path = json_field_text(params, "path");
    int disk, map_fd, fd = machine_find_file(changes->machine, path, &disk, &map_fd);
    *c = (struct change_request){.machine = changes->machine, .disk = (unsigned)disk};
    if (change_control_check(c->machine, &c->err))
        return -c->err.code;
    if (disk < 0)
        return error_set(&c->err, EINVAL, "'%s' isn't attached as a writable disk", path);
    if (fstat(fd, &c->file) != 0 || (map_fd >= 0 && fstat(map_fd, &c->overlay) != 0))
        return error_set_errno(&c->err, errno, "cannot access disk '%s'", path);
    c->map = machine_changes_get(c->machine, c->disk, &c->err);
    return -c->err.code;
}

// Returns a new object with the identity of the disk's file, and the point of a generation.
static json_t *change_request_result(const struct change_request *c, const char *key,
                                     uint32_t generation)
{
    char point[UUID_TEXT_SIZE];
    return json_pack("{s:s, s:I, s:I}", key, change_map_point(c->map, generation, point), "device",
                     (json_int_t)c->file.st_dev, "inode", (json_int_t)c->file.st_ino);
}

static void change_control_mark(void *opaque, struct control_request *request, json_t *params)
{
    struct change_request c;
    if (change_request_begin(&c, opaque, params)) {
        control_request_fail_error(request, &c.err);
        return;
    }
    const char *parent = json_string_value(json_object_get(params, "parent"));
    uint32_t exact = change_map_exact_generation(c.map);
    // The client will compare the disk, so earlier changes would only grow its layer.
    if (parent && change_map_find(c.map, parent) != exact)
        exact = machine_changes_advance(c.machine, c.disk, true);
    control_request_reply(request, change_request_result(&c, "since", exact));
}

// Encodes a replica's changes as pairs of u64: the index of a word of block_changes, and its bits.
static void change_request_encode_blocks(const struct change_request *c, uint32_t since,
                                         struct byte_writer *w)
{
    struct block_changes *changes = change_map_collect_blocks(c->map, since, true);
    for (uint64_t i = 0; (i = block_changes_next(changes, i)) < changes->word_count; i++) {
        byte_writer_u64(w, i);
        byte_writer_u64(w, changes->words[i]);
    }
}

static int change_request_write(struct change_request *c, struct control_request *request,
                                const json_t *params, uint32_t since)
{
    auto_close int map = control_request_take_fd(request, json_object_get(params, "map"), &c->err);
    auto_close int overlay =
        control_request_take_fd(request, json_object_get(params, "overlay"), &c->err);
    struct byte_writer w = {0};
    if (c->err.code)
        return -c->err.code;
    if (json_field_flag(params, "replica"))
        change_request_encode_blocks(c, since, &w);
    else
        change_map_encode(c->map, since, &w);
    int r = w.failed ? -ENOMEM : file_range_write(map, w.data, w.length, 0);
    byte_writer_free(&w);
    if (!r)
        r = machine_changes_write_overlay(c->machine, c->disk, overlay);
    return r ? error_set_errno(&c->err, -r, "cannot write the change map") : 0;
}

static void change_control_since(void *opaque, struct control_request *request, json_t *params)
{
    struct change_request c;
    int r = change_request_begin(&c, opaque, params);
    if (!r && json_field_flag(params, "replica"))
        r = machine_changes_follow(c.machine, c.disk, &c.err);
    const uint32_t since = r ? 0 : change_map_find(c.map, json_field_text(params, "since"));
    const uint32_t now = r ? 0 : machine_changes_advance(c.machine, c.disk, false);
    if (r || change_request_write(&c, request, params, since ? since : now)) {
        control_request_fail_error(request, &c.err);
        return;
    }
    json_t *result = change_request_result(&c, "point", now);
    json_object_set_new(result, "overlay_inode", json_integer((json_int_t)c.overlay.st_ino));
    json_object_set_new(result, "known", json_boolean(since));
    json_object_set_new(result, "loss", json_integer(machine_changes_loss(c.machine, c.disk)));
    control_request_reply(request, result);
}

enum { READ_LIMIT = 1 << 20, SECTOR = 512 };

static int change_control_copy_range(struct machine *machine, unsigned disk, int fd, size_t length,
                                     uint64_t offset, struct error *err)
{
    auto_free uint8_t *buffer = malloc(length);
    int r = buffer ? machine_disk_read(machine, disk, buffer, length, offset, err)
                   : error_set(err, ENOMEM, "out of memory");
    if (r)
        return r;
    r = file_range_write(fd, buffer, length, 0);
    return r ? error_set_errno(err, -r, "cannot send disk data") : 0;
}

// Other processes can't read a qcow2 file while its server writes to it.
static void change_control_read(void *opaque, struct control_request *request, json_t *params)
{
    struct machine *machine = ((const struct change_control *)opaque)->machine;
    const struct machine_config *config = machine_config(machine);
    const struct disk_config *disk =
        machine_config_find_path(config, json_field_text(params, "path"));
    uint64_t offset = json_field_number(params, "offset"),
             length = json_field_number(params, "length");
    struct error err = {0};
    const unsigned index = disk ? (unsigned)(disk - config->disks) : 0;
    const uint64_t size = disk && disk->is_qcow2 ? machine_disk_size(machine, index) : 0;
    if (!size || (offset | length) % SECTOR || length > READ_LIMIT || offset > size ||
        length > size - offset) {
        control_request_fail(request, "invalid-params", "invalid qcow2 disk range");
        return;
    }
    auto_close int fd =
        length ? control_request_take_fd(request, json_object_get(params, "file"), &err) : -1;
    if (!length)
        length = machine_disk_find_data(machine, index, &offset, size);
    else if (fd >= 0)
        change_control_copy_range(machine, index, fd, length, offset, &err);
    if (err.code)
        control_request_fail_error(request, &err);
    else
        control_request_reply(request,
                              json_pack("{s:I, s:I, s:I}", "size", (json_int_t)size, "offset",
                                        (json_int_t)offset, "length", (json_int_t)length));
}

static void change_control_void(void *opaque, struct control_request *request, json_t *params)
{
    struct change_request c;
    if (change_request_begin(&c, opaque, params)) {
        control_request_fail_error(request, &c.err);
        return;
    }
    machine_changes_void(c.machine, c.disk, CHANGES_WRONG);
    control_request_reply(request, json_object());
}

static void change_control_keep(void *opaque, struct control_request *request, json_t *params)
{
    const struct change_control *changes = opaque;
    struct error err = {0};
    int fd = control_request_take_fd(request, json_object_get(params, "file"), &err);
    if (fd < 0) {
        control_request_fail_error(request, &err);
        return;
    }
    machine_changes_keep(changes->machine, fd);
    control_request_reply(request, json_object());
}

// Says which descriptors a backup needs if a file has been deleted or replaced since the start.
static void change_control_list_files(void *opaque, struct control_request *request, json_t *params)
{
    const struct change_control *changes = opaque;
    const struct machine_config *config = machine_config(changes->machine);
    json_t *files = json_object();
    if (config->kernel)
        json_object_set_new(files, "kernel", json_integer(machine_image_fd(changes->machine, 0)));
    if (config->initrd)
        json_object_set_new(files, "initrd", json_integer(machine_image_fd(changes->machine, 1)));
    for (unsigned i = 0; i < config->disk_count; i++)
        if (config->disks[i].read_only)
            json_object_set_new(files, DISK_ID(config->disks[i].number),
                                json_integer(machine_changes_image_fd(changes->machine, i)));
    control_request_reply(request, json_pack("{s:o}", "descriptors", files));
}

static void change_control_end_limit(uv_timer_t *timer)
{
    machine_changes_limit(timer->data, 0);
}

static void change_control_limit(void *opaque, struct control_request *request, json_t *params)
{
    struct change_control *changes = opaque;
    const uint64_t limit = json_field_number(params, "bytes_per_second");
    if (limit > TOKEN_BUCKET_LIMIT) {
        control_request_fail(request, "invalid-params", "\"bytes_per_second\" is out of range");
        return;
    }
    if (!changes->limit_timer) {
        changes->limit_timer = malloc(sizeof(uv_timer_t));
        if (changes->limit_timer)
            uv_timer_init(changes->loop, changes->limit_timer);
    }
    if (changes->limit_timer) {
        changes->limit_timer->data = changes->machine;
        uv_timer_start(changes->limit_timer, change_control_end_limit, LIMIT_MS, 0);
        machine_changes_limit(changes->machine, limit);
    }
    control_request_reply(request, changes->limit_timer ? json_object() : NULL);
}

static const struct control_method methods[] = {
    {"snapshot.mark", change_control_mark},       {"changes.since", change_control_since},
    {"changes.void", change_control_void},        {"changes.keep", change_control_keep},
    {"changes.limit", change_control_limit},      {"changes.read", change_control_read},
    {"changes.files", change_control_list_files}, {NULL, NULL},
};
static const char *const features[] = {"changes", "replica", NULL};

void change_control_init(struct change_control *changes, uv_loop_t *loop, struct machine *machine,
                         struct control *control)
{
    *changes = (struct change_control){
        .machine = machine,
        .loop = loop,
        .service = {.methods = methods, .features = features, .opaque = changes}};
    control_add_service(control, &changes->service);
}

static void change_control_free_timer(uv_handle_t *timer)
{
    free(timer);
}

void change_control_destroy(struct change_control *changes)
{
    if (changes->limit_timer)
        uv_close((uv_handle_t *)changes->limit_timer, change_control_free_timer);
}
