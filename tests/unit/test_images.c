// What ferry reads itself of images and their catalog, and the store with machines that use
// images.
#include <check.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "host/images/boot_reader.h"
#include "host/images/catalogue.h"
#include "host/images/image_format.h"
#include "host/images/image_store.h"
#include "host/images/prune_list.h"
#include "host/images/sparse.h"
#include "host/images/verify/armour.h"
#include "host/images/verify/checksum_file.h"
#include "tests/unit/run_suite.h"

#define D16  "0123456789abcdef"
#define D64  D16 D16 D16 D16
#define D128 D64 D64

static struct error err;

// ---- checksums ----

START_TEST(it_reads_checksum_files)
{
    static const struct {
        const char *text, *digits; // NULL: there is none for disk.img
    } files[] = {
        {D64 "  disk.img\n", D64},
        {D64 " *disk.img\r\n", D64},
        {D64 "  ./sub/disk.img", D64},
        {"# a comment\nSHA256 (disk.img) = " D64 "\n", D64},
        {"SHA256 (disk.img) = " D64 "\nSHA512 (disk.img) = " D128 "\n", D128},
        {D128 "  disk.img\n" D64 "  disk.img\n", D128},
        {D64 "\n", D64}, // a file for one image
        {D64 "  other.img\n", NULL},
        {D64 "  disk.img.zip\n", NULL},
        {D64 "\n" D64 "\n", NULL},
        {D16 "  disk.img\n", NULL},
        {"SHA256 (disk.img) = " D16 "\n", NULL},
        {"SHA256 (disk.img", NULL},
        {"", NULL},
        {"\n\n", NULL},
    };
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++) {
        struct checksum found;
        const char *text = files[i].text;
        int r = checksum_file_find(text, strlen(text), "disk.img", &found);
        ck_assert_msg((r == 0) == (files[i].digits != NULL), "%s", text);
        if (r == 0)
            ck_assert_str_eq(found.digits, files[i].digits);
    }
}
END_TEST

START_TEST(it_reads_checksums)
{
    struct checksum found;
    ck_assert_int_eq(checksum_parse("sha256:" D64, &found), 0);
    ck_assert_int_eq(found.kind, CHECKSUM_SHA256);
    ck_assert_int_eq(checksum_parse("sha512:" D128, &found), 0);
    ck_assert_int_eq(checksum_parse("sha512:" D64, &found), -EINVAL);
    ck_assert_int_eq(checksum_parse("md5:" D16 D16, &found), -EINVAL);
    ck_assert_int_eq(checksum_parse(D64, &found), -EINVAL);
}
END_TEST

// ---- formats ----

static const struct boot_disk unknown, partitioned = {.sector_size = 512}, cdrom = {.cdrom = true};

static int find_format(const void *bytes, size_t length, enum image_format *format)
{
    static uint8_t disk[IMAGE_FORMAT_BYTES];
    memset(disk, 0, sizeof(disk));
    memcpy(disk + 510, "\x55\xaa", 2); // a boot sector
    memcpy(disk, bytes, length);
    return image_format_find(disk, sizeof(disk), &unknown, format, &err);
}

START_TEST(it_finds_formats)
{
    static const struct {
        const char *bytes;
        size_t length;
        enum image_format format;
    } formats[] = {{"", 0, IMAGE_FORMAT_RAW},
                   {"QFI\xfb\0\0\0\x03", 8, IMAGE_FORMAT_QCOW2},
                   {"KDMV", 4, IMAGE_FORMAT_VMDK},
                   {"vhdxfile", 8, IMAGE_FORMAT_VHDX},
                   {"conectix", 8, IMAGE_FORMAT_VHD},
                   {"\xfd"
                    "7zXZ",
                    6, IMAGE_FORMAT_XZ},
                   {"\x1f\x8b\x08", 3, IMAGE_FORMAT_GZIP},
                   {"\x28\xb5\x2f\xfd", 4, IMAGE_FORMAT_ZSTD}};
    enum image_format found;
    for (size_t i = 0; i < sizeof(formats) / sizeof(formats[0]); i++) {
        ck_assert_int_eq(find_format(formats[i].bytes, formats[i].length, &found), 0);
        ck_assert_int_eq(found, formats[i].format);
    }
    ck_assert_int_eq(image_format_find((const uint8_t *)"text", 4, &unknown, &found, &err),
                     -ENODATA);
    static const uint8_t text[4096] = "root:x:0:0:root:/root:/bin/bash\n";
    ck_assert_int_eq(image_format_find(text, sizeof(text), &unknown, &found, &err), -ENODATA);
    ck_assert_int_eq(image_format_find(text, sizeof(text), &cdrom, &found, &err), 0);
    ck_assert_int_eq(found, IMAGE_FORMAT_CDROM);
    ck_assert_int_eq(image_format_find((const uint8_t *)"QFI\xfb", 4, &unknown, &found, &err),
                     -EINVAL);
}
END_TEST

// The first sector of a disk keeps what was there before its partition table.
START_TEST(a_partition_table_outweighs_older_marks)
{
    static uint8_t sector[1024];
    static const char *const marks[] = {"QFI\xfb", "PK\x03\x04", "KDMV", "\x1f\x8b\x08"};
    enum image_format found;
    for (size_t i = 0; i < sizeof(marks) / sizeof(marks[0]); i++) {
        memcpy(sector, marks[i], strlen(marks[i]));
        ck_assert_int_eq(image_format_find(sector, sizeof(sector), &partitioned, &found, &err), 0);
        ck_assert_int_eq(found, IMAGE_FORMAT_RAW);
    }
    memcpy(sector + 0x202, "HdrS", 4);
    ck_assert_int_eq(image_format_find(sector, sizeof(sector), &partitioned, &found, &err), 0);
    ck_assert_int_eq(found, IMAGE_FORMAT_KERNEL);
}
END_TEST

// ferry checks before qemu-img does.
START_TEST(it_refuses_qcow2_disks_that_need_other_files)
{
    uint8_t header[104] = "QFI\xfb\0\0\0\x03";
    enum image_format found;
    header[15] = header[19] = 1; // offset and length of the backing file's name
    ck_assert_int_eq(find_format(header, sizeof(header), &found), -EINVAL);
    header[15] = 0;
    header[79] = 4; // external data
    ck_assert_int_eq(find_format(header, sizeof(header), &found), -EINVAL);
    header[79] = 0;
    header[35] = 1; // encryption
    ck_assert_int_eq(find_format(header, sizeof(header), &found), -EINVAL);
    header[35] = 0;
    ck_assert_int_eq(find_format(header, sizeof(header), &found), 0);
}
END_TEST

START_TEST(it_decodes_armour)
{
    static const char one[] =
        "-----BEGIN PGP PUBLIC KEY BLOCK-----\nVersion: 1\n\naGVs\nbG8=\n=abcd\n"
        "-----END PGP PUBLIC KEY BLOCK-----\n";
    static const char no_end[] = "-----BEGIN PGP PUBLIC KEY BLOCK-----\n\naGVs\n";
    static const char wrong[] = "-----BEGIN PGP PUBLIC KEY BLOCK-----\n\naG!s\n=abcd\n";
    char two[2 * sizeof(one)];
    uint8_t out[2 * sizeof(one)];
    snprintf(two, sizeof(two), "%s%s", one, one);
    ck_assert_int_eq(armour_decode(one, strlen(one), out), 5);
    ck_assert_mem_eq(out, "hello", 5);
    ck_assert_int_eq(armour_decode(two, strlen(two), out), 10);
    ck_assert_mem_eq(out, "hellohello", 10);
    ck_assert_int_eq(armour_decode("\x99\x01", 2, out), 2); // a binary key
    ck_assert_int_eq(armour_decode(no_end, strlen(no_end), out), -EINVAL);
    ck_assert_int_eq(armour_decode(wrong, strlen(wrong), out), -EINVAL);
}
END_TEST

// ---- the catalog ----

static int add(struct catalogue *catalogue, const char *text)
{
    return catalogue_add(catalogue, text, strlen(text), "test", &err);
}

// ferry's own catalog: each entry is complete, by https, and its keys are there.
START_TEST(its_catalogue_is_complete)
{
    size_t length;
    const char *name, *text = catalogue_text(&length);
    json_t *entry;
    struct catalogue catalogue = {json_object(), json_object(), json_object()};
    ck_assert_int_eq(catalogue_add(&catalogue, text, length, "catalogue", &err), 0);
    json_object_foreach (catalogue.images, name, entry) {
        struct published_image image;
        ck_assert_msg(catalogue_find(&catalogue, name, &image, &err) == 0, "%s", err.message);
        ck_assert_msg(strncmp(image.url, "https://", 8) == 0 && !image.http, "%s", name);
        ck_assert_ptr_nonnull(json_object_get(entry, "title"));
        ck_assert_msg(*image.user && image.firmware, "%s", name);
        for (int i = 0; i < KEYS_LIMIT && image.keys[i]; i++) {
            const char *key = catalogue_key(image.keys[i], &length);
            ck_assert_msg(key && strstr(key, "BEGIN PGP PUBLIC KEY BLOCK"), "%s", image.keys[i]);
        }
    }
    ck_assert_uint_ge(json_object_size(catalogue.images), 12);
    ck_assert_ptr_null(catalogue_key("nobody", &length));
    catalogue_free(&catalogue);
}
END_TEST

START_TEST(a_login_is_only_for_its_directory)
{
    struct catalogue catalogue = {json_object(), json_object(), json_object()};
    const struct published_image image = {.logins = catalogue.logins};
    ck_assert_int_eq(add(&catalogue, "{\"mirrors\": {\"a\": \"https://anna:1@host\"}, \"images\": "
                                     "{\"b\": {\"url\": \"https://bert:2@host/b/disk?x=/@\"}}}"),
                     0);
    ck_assert_str_eq(catalogue_find_login(&image, "https://host/bb/disk"), "anna:1");
    ck_assert_str_eq(catalogue_find_login(&image, "https://host/b/SHA256SUMS"), "bert:2");
    ck_assert_ptr_null(catalogue_find_login(&image, "https://host.example.org/b/disk"));
    ck_assert_ptr_null(catalogue_find_login(&image, "http://host/b/disk"));
    catalogue_free(&catalogue);
}
END_TEST

START_TEST(it_finds_published_images)
{
    struct catalogue catalogue = {json_object(), json_object(), json_object()};
    struct published_image image;
    ck_assert_int_eq(
        add(&catalogue,
            "{\"images\": {\"a:1\": {\"url\": \"https://x/d/a.img\", \"checksums\": \"SUMS\", "
            "\"signature\": \"https://y/SUMS.sig\", \"keys\": [\"k\"], \"aliases\": [\"a\"]}}}"),
        0);
    // Later files replace fields of earlier ones.
    ck_assert_int_eq(add(&catalogue, "{\"mirrors\": {\"https://x/\": \"https://mirror/x/\"},"
                                     " \"images\": {\"a:1\": {\"user\": \"me\"}}}"),
                     0);
    ck_assert_int_eq(catalogue_find(&catalogue, "a", &image, &err), 0);
    ck_assert_str_eq(image.name, "a:1");
    ck_assert_str_eq(image.distribution, "a");
    ck_assert_str_eq(image.user, "me");
    ck_assert_str_eq(image.url, "https://mirror/x/d/a.img");
    ck_assert_str_eq(image.checksums, "https://mirror/x/d/SUMS");
    ck_assert_str_eq(image.signature, "https://y/SUMS.sig");
    ck_assert(image.is_signed);
    ck_assert_int_eq(catalogue_find(&catalogue, "b", &image, &err), -ENOENT);
    catalogue_free(&catalogue);
}
END_TEST

START_TEST(it_refuses_wrong_entries)
{
    static const char *const files[] = {"[]",
                                        "{",
                                        "{\"image\": {}}",
                                        "{\"images\": {\"a\": 1}}",
                                        "{\"images\": {\"../a\": {}}}",
                                        "{\"images\": {\"a\": {\"sum\": \"\"}}}",
                                        "{\"mirrors\": {\"https://x\": 1}}"};
    static const char *const entries[] = {
        "{}",
        "{\"url\": \"https://x/a\"}",
        "{\"url\": \"a\", \"checksums\": \"b\"}",
        "{\"url\": \"https://x/a\", \"checksum\": \"sha256:12\"}",
        "{\"url\": \"https://x/a\", \"checksums\": \"b\", \"signature\": \"inline\"}",
        "{\"url\": \"https://x/a\", \"checksums\": \"b\", \"keys\": [1]}"};
    char text[300];
    struct published_image image;
    for (size_t i = 0; i < sizeof(files) / sizeof(files[0]); i++) {
        struct catalogue catalogue = {json_object(), json_object(), json_object()};
        ck_assert_msg(add(&catalogue, files[i]) == -EINVAL, "%s", files[i]);
        catalogue_free(&catalogue);
    }
    for (size_t i = 0; i < sizeof(entries) / sizeof(entries[0]); i++) {
        struct catalogue catalogue = {json_object(), json_object(), json_object()};
        snprintf(text, sizeof(text), "{\"images\": {\"a\": %s}}", entries[i]);
        ck_assert_int_eq(add(&catalogue, text), 0);
        ck_assert_msg(catalogue_find(&catalogue, "a", &image, &err) == -EINVAL, "%s", entries[i]);
        catalogue_free(&catalogue);
    }
}
END_TEST

// ---- the store ----

static char root[64];
static struct image_store store;

static const char *in_root(const char *name)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s", root, name);
    return path;
}

static void set_up(void)
{
    err = (struct error){0};
    snprintf(root, sizeof(root), "/tmp/ferry-unit-XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(root));
    ck_assert_msg(image_store_open(&store, in_root("store"), &err) == 0, "%s", err.message);
}

static void tear_down(void)
{
    char command[100];
    image_store_close(&store);
    snprintf(command, sizeof(command), "rm -rf '%s'", root);
    ck_assert_int_eq(system(command), 0);
}

// Imports a disk of 1 MiB that begins with `text`.
static struct image import(const char *text, const char *name)
{
    const struct image_pull_options options = {.is_implicit = !name};
    struct image image;
    char file[PATH_MAX];
    snprintf(file, sizeof(file), "%s", in_root("disk"));
    int fd = open(file, O_RDWR | O_CREAT | O_TRUNC, 0600);
    ck_assert_int_eq(write(fd, text, strlen(text)), (ssize_t)strlen(text));
    ck_assert_int_eq(pwrite(fd, "\x55\xaa", 2, 510), 2); // a boot sector
    ck_assert_int_eq(ftruncate(fd, 1 << 20), 0);
    close(fd);
    ck_assert_msg(image_store_import(&store, file, name, &options, &image, &err) == 0, "%s",
                  err.message);
    return image;
}

static int count(const struct image *image, void *opaque)
{
    ++*(int *)opaque;
    return 0;
}

static int count_images(void)
{
    int images = 0;
    ck_assert_int_eq(image_store_list(&store, count, &images, &err), 0);
    return images;
}

START_TEST(it_finds_images)
{
    struct image found, image = import("one", "one:1");
    char beginning[10];
    image_release(&image);
    snprintf(beginning, sizeof(beginning), "%.9s", image.digest);
    ck_assert_int_eq(image_store_find(&store, "one:1", &found, &err), 0);
    ck_assert_str_eq(found.digest, image.digest);
    ck_assert_uint_eq(found.size, 1 << 20);
    image_release(&found);
    ck_assert_int_eq(image_store_find(&store, beginning, &found, &err), 0);
    ck_assert_str_eq(found.name, "one:1");
    image_release(&found);
    ck_assert_int_eq(image_store_find(&store, "one", &found, &err), -ENOENT);
    ck_assert_int_eq(image_store_find(&store, "../one:1", &found, &err), -ENOENT);
    ck_assert_int_eq(image_store_find(&store, "debian", &found, &err), -ENOENT);
    // The catalog's other names lead to an image, too.
    image = import("two", "debian:12");
    image_release(&image);
    ck_assert_int_eq(image_store_find(&store, "debian:bookworm", &found, &err), 0);
    ck_assert_str_eq(found.user, "debian");
    image_release(&found);
}
END_TEST

static void prune(void)
{
    json_auto_t *items = json_array();
    struct prune_list list = {.items = items};
    ck_assert_int_eq(image_store_prune(&store, &list, &err), 0);
    list.is_confirmed = true;
    ck_assert_int_eq(image_store_prune(&store, &list, &err), 0);
}

START_TEST(it_keeps_images_that_machines_use)
{
    char machine[PATH_MAX];
    struct image one = import("one", NULL), two = import("two", NULL);
    snprintf(machine, sizeof(machine), "%s", in_root("web"));
    ck_assert_int_eq(mkdir(machine, 0700), 0);
    ck_assert_msg(image_store_use(&store, &one, machine, &err) == 0, "%s", err.message);
    ck_assert_int_eq(image_store_use(&store, &one, machine, &err), 0); // again is no error
    // An image that is open stays, too.
    ck_assert_int_eq(image_store_remove(&store, two.digest, &err), -EBUSY);
    prune();
    ck_assert_int_eq(count_images(), 2);
    image_release(&one);
    image_release(&two);
    ck_assert_int_eq(image_store_remove(&store, one.digest, &err), -EBUSY);
    ck_assert_ptr_nonnull(strstr(err.message, "ferry rm web"));
    prune();
    ck_assert_int_eq(count_images(), 1);
    // A new machine in the same directory doesn't use it.
    char command[2 * PATH_MAX + 40];
    snprintf(command, sizeof(command), "rm -r '%s' && mkdir '%s'", machine, machine);
    ck_assert_int_eq(system(command), 0);
    prune();
    ck_assert_int_eq(count_images(), 0);
}
END_TEST

START_TEST(a_name_belongs_to_the_newest_image)
{
    struct image found, old = import("old", "mine"), new = import("new", "mine");
    image_release(&old);
    image_release(&new);
    ck_assert_int_eq(image_store_find(&store, "mine", &found, &err), 0);
    ck_assert_str_eq(found.digest, new.digest);
    image_release(&found);
    ck_assert_int_eq(image_store_find(&store, old.digest, &found, &err), 0);
    ck_assert_str_eq(found.name, "");
    image_release(&found);
}
END_TEST

START_TEST(a_half_image_does_not_count)
{
    struct image found, image = import("one", "one");
    image_release(&image);
    ck_assert_int_eq(unlink(image.path), 0);
    ck_assert_int_eq(image_store_find(&store, "one", &found, &err), -EIO);
    ck_assert_int_eq(count_images(), 0);
    image = import("one", "one"); // replaces it
    image_release(&image);
    ck_assert_int_eq(count_images(), 1);
    ck_assert_int_eq(unlink(image.path), 0);
    ck_assert_int_eq(image_store_remove(&store, "one", &err), 0);
    ck_assert_int_eq(image_store_find(&store, "one", &found, &err), -ENOENT);
}
END_TEST

// The disk is the base of a machine's disk, which refuses one with another size or time.
START_TEST(a_damaged_image_is_replaced_for_the_machines_that_use_it)
{
    char machine[PATH_MAX], record[PATH_MAX + 16];
    struct stat before, after;
    struct image found, image = import("one", "one");
    snprintf(machine, sizeof(machine), "%s", in_root("web"));
    ck_assert_int_eq(mkdir(machine, 0700), 0);
    ck_assert_int_eq(image_store_use(&store, &image, machine, &err), 0);
    image_release(&image);
    snprintf(record, sizeof(record), "%.*simage.json", (int)strlen(image.path) - 4, image.path);
    ck_assert_int_eq(stat(image.path, &before), 0);
    ck_assert_int_eq(truncate(record, 10), 0);
    ck_assert_int_eq(chmod(image.path, 0600), 0); // only root can write to a read-only file
    int disk = open(image.path, O_RDWR);
    ck_assert_int_eq(fchmod(disk, before.st_mode), 0);
    ck_assert_int_eq(pwrite(disk, "damage", 6, 0), 6);
    close(disk);
    ck_assert_int_eq(image_store_find(&store, "one", &found, &err), -EIO);
    ck_assert_int_eq(image_store_remove(&store, "one", &err), -EBUSY);
    ck_assert_ptr_nonnull(strstr(err.message, "ferry rm web"));
    image = import("one", "one"); // repairs it
    image_release(&image);
    ck_assert_uint_eq(image.users, 1);
    ck_assert_int_eq(stat(image.path, &after), 0);
    ck_assert_int_eq(after.st_size, before.st_size);
    ck_assert_int_eq(after.st_mtim.tv_sec, before.st_mtim.tv_sec);
    ck_assert_int_eq(after.st_mtim.tv_nsec, before.st_mtim.tv_nsec);
    char beginning[6];
    disk = open(image.path, O_RDONLY);
    ck_assert_int_eq(pread(disk, beginning, sizeof(beginning), 0), sizeof(beginning));
    close(disk);
    ck_assert_int_ne(memcmp(beginning, "damage", 6), 0);
}
END_TEST

static off_t size_of(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 ? st.st_size : -1;
}

// A helper machine writes the output, and leaves files of its own.
START_TEST(it_keeps_the_boot_files_of_an_image)
{
    struct image image = import("one", "one");
    struct image_boot_reader reader;
    char path[PATH_MAX], own[PATH_MAX + 8], work[PATH_MAX];
    setenv("FERRY_IMAGE_DIR", in_root("store"), 1);
    ck_assert_int_eq(image_boot_files_path(&image, path, &err), 0);
    ck_assert_int_eq(size_of(path), -1);
    ck_assert_msg(image_boot_reader_open(&reader, &image, &err) == 0, "%s", err.message);
    ck_assert_int_gt(size_of(reader.seed), 0);
    ck_assert_int_eq(size_of(reader.disk), -1); // the machine makes it
    snprintf(own, sizeof(own), "%s/.own", reader.directory);
    ck_assert_int_eq(mkdir(own, 0700), 0);
    int fd = open(reader.output, O_WRONLY);
    ck_assert_int_eq(write(fd, "files", 5), 5);
    close(fd);
    ck_assert_msg(image_boot_reader_keep(&reader, &image, 5, &err) == 0, "%s", err.message);
    snprintf(work, sizeof(work), "%s", reader.directory);
    image_boot_reader_close(&reader);
    ck_assert_int_eq(size_of(path), 5);
    ck_assert_int_eq(size_of(work), -1);
    ck_assert_int_eq(image_boot_reader_open(&reader, &image, &err), -EEXIST);
    image_release(&image);
    ck_assert_int_eq(image_store_remove(&store, "one", &err), 0);
    ck_assert_int_eq(size_of(path), -1);
}
END_TEST

START_TEST(it_refuses_a_directory_of_others)
{
    struct image_store other;
    ck_assert_int_eq(mkdir(in_root("open"), 0700), 0);
    ck_assert_int_eq(chmod(in_root("open"), 0777), 0);
    ck_assert_int_eq(image_store_open(&other, in_root("open"), &err), -EPERM);
}
END_TEST

START_TEST(it_leaves_out_zeros)
{
    static char bytes[5 * 4096], back[sizeof(bytes)];
    memset(bytes + 4096 + 10, 'x', 4096); // across a boundary
    bytes[sizeof(bytes) - 1] = 'y';
    for (size_t piece = 1; piece < sizeof(bytes); piece += 997) {
        struct stat st;
        int fd = open(in_root("sparse"), O_RDWR | O_CREAT | O_TRUNC, 0600);
        struct sparse_writer writer = {.fd = fd, .limit = sizeof(bytes)};
        for (size_t done = 0; done < sizeof(bytes); done += piece) {
            size_t left = sizeof(bytes) - done;
            ck_assert_int_eq(sparse_write(&writer, bytes + done, left < piece ? left : piece), 0);
        }
        ck_assert_int_eq(sparse_write(&writer, "z", 1), -EFBIG);
        ck_assert_int_eq(sparse_end(&writer), 0);
        ck_assert_int_eq(pread(fd, back, sizeof(back), 0), sizeof(back));
        ck_assert_mem_eq(back, bytes, sizeof(bytes));
        ck_assert_int_eq(fstat(fd, &st), 0);
        ck_assert_int_le(st.st_blocks, 3 * 8);
        close(fd);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("images");
    TCase *files = tcase_create("files"), *images = tcase_create("store");
    tcase_add_test(files, it_reads_checksum_files);
    tcase_add_test(files, it_reads_checksums);
    tcase_add_test(files, it_finds_formats);
    tcase_add_test(files, a_partition_table_outweighs_older_marks);
    tcase_add_test(files, it_refuses_qcow2_disks_that_need_other_files);
    tcase_add_test(files, it_decodes_armour);
    tcase_add_test(files, its_catalogue_is_complete);
    tcase_add_test(files, it_finds_published_images);
    tcase_add_test(files, a_login_is_only_for_its_directory);
    tcase_add_test(files, it_refuses_wrong_entries);
    tcase_add_checked_fixture(images, set_up, tear_down);
    tcase_add_test(images, it_finds_images);
    tcase_add_test(images, it_keeps_images_that_machines_use);
    tcase_add_test(images, a_name_belongs_to_the_newest_image);
    tcase_add_test(images, a_half_image_does_not_count);
    tcase_add_test(images, a_damaged_image_is_replaced_for_the_machines_that_use_it);
    tcase_add_test(images, it_keeps_the_boot_files_of_an_image);
    tcase_add_test(images, it_refuses_a_directory_of_others);
    tcase_add_test(images, it_leaves_out_zeros);
    suite_add_tcase(suite, files);
    suite_add_tcase(suite, images);
    return run_suite(suite);
}
