#include "host/images/verify/signature.h"

#include <fcntl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "base/sandbox/confined_program.h"
#include "base/text/text_list.h"
#include "host/images/verify/armour.h"
#include "host/images/work_files.h"

#define GPGV "/usr/bin/gpgv"
enum { KEY_LIMIT = 8 << 20, STATUS_SIZE = 4096 };

// ---- keys ----

// Appends a key to the key ring. Returns -ENOENT if it is not installed.
static int add_key(int ring, const char *name, struct error *err)
{
    size_t length = 0;
    auto_free char *file = NULL;
    const char *text = *name == '/' ? NULL : catalogue_key(name, &length);
    if (*name == '/') {
        int r = work_file_read(AT_FDCWD, name, KEY_LIMIT, &file, &length);
        if (r)
            return r == -ENOENT ? r : error_set_errno(err, -r, "cannot read key '%s'", name);
        text = file;
    }
    if (!text)
        return error_set(err, EINVAL,
                         "unknown signing key '%s'. Check the key name in the image catalog", name);
    auto_free uint8_t *binary = malloc(length + 1);
    long n = binary ? armour_decode(text, length, binary) : -ENOMEM;
    int r = n < 0 ? (int)n : file_stream_write(ring, binary, (size_t)n);
    if (r)
        error_set_errno(err, -r, "cannot read key '%s'", name);
    return r;
}

static int refuse_without_key(const struct published_image *image, const char *what,
                              struct error *err)
{
    char missing[300] = "";
    for (int i = 0; i < KEYS_LIMIT && image->keys[i]; i++)
        text_list_add(missing, sizeof(missing), " or ", "'%s'", image->keys[i]);
    return error_set(err, ENOKEY,
                     "cannot verify the %s of image '%s': signing key %s not found%s%s", what,
                     image->name, missing, image->key_help ? ". Hint: " : "",
                     image->key_help ? image->key_help : "");
}

static int write_keys(int box, const struct published_image *image, const char *what,
                      struct error *err)
{
    bool any = false;
    auto_close int ring = openat(box, "keys", O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    int r = ring < 0 ? error_set_errno(err, errno, "cannot create a keyring") : 0;
    for (int i = 0; i < KEYS_LIMIT && image->keys[i] && !r; i++) {
        r = add_key(ring, image->keys[i], err);
        any = any || !r;
        if (r == -ENOENT)
            r = 0;
    }
    return !r && !any ? refuse_without_key(image, what, err) : r;
}

// ---- the signature ----

// What a signature is for.
struct signed_data {
    const char *what; // in messages: "checksums" or "contents"
    const char *file; // for a detached signature: a file in the box, or "-"; otherwise NULL
    int input;        // the data of "-", or -1
    bool is_missing;  // the data isn't here yet, so the signature can't match
};

// Reads gpgv's status lines (doc/DETAILS of GnuPG). Its exit status is no use if there are several
// signatures and only some of their keys are known.
static int signature_judge(const struct published_image *image, const struct signed_data *data,
                           const char *status, struct error *err)
{
    static const char good[] = "[GNUPG:] GOODSIG ", unknown[] = "[GNUPG:] NO_PUBKEY ";
    const char *key = strstr(status, unknown);
    const char *what = data->what;
    if (strstr(status, "[GNUPG:] BADSIG "))
        return data->is_missing ? 0
                                : error_set(err, EBADMSG,
                                            "signature verification failed, so the %s of image "
                                            "'%s' may have been tampered with",
                                            what, image->name);
    if (strstr(status, good))
        return 0;
    if (strstr(status, "[GNUPG:] EXPKEYSIG ") || strstr(status, "[GNUPG:] REVKEYSIG "))
        return error_set(err, EBADMSG,
                         "the %s of '%s' are signed with an expired or revoked key. Add the new "
                         "key to the catalog",
                         what, image->name);
    if (key)
        return error_set(
            err, ENOKEY,
            "cannot verify the %s of image '%s': signing key %.16s isn't in keyring '%s'%s%s", what,
            image->name, key + strlen(unknown), image->keys[0], image->key_help ? ". Hint: " : "",
            image->key_help ? image->key_help : "");
    return error_set(err, EBADMSG, "the %s of image '%s' have no valid signature", what,
                     image->name);
}

static int run_gpgv(int box, const struct published_image *image, const struct signed_data *data,
                    struct error *err)
{
    const char *const apart[] = {GPGV,     "--status-fd", "1",        "--keyring",
                                 "./keys", "signature",   data->file, NULL};
    const char *const within[] = {GPGV,       "--status-fd", "1",    "--keyring", "./keys",
                                  "--output", "signed",      "text", NULL};
    char status[STATUS_SIZE] = "";
    struct confined_program program = {.arguments = data->file ? apart : within,
                                       .directory = box,
                                       .input = data->input,
                                       .memory = UINT64_C(1) << 30,
                                       .file_size = 1 << 26,
                                       .cpu_seconds = data->input < 0 ? 60 : 3600};
    byte_writer_init_fixed(&program.collected, status, sizeof(status) - 1);
    int r = confined_program_run(&program, err);
    if (r == -ENOENT)
        return error_set(err, ENOENT, "verifying '%s' requires gpgv. Install the gpgv package",
                         image->name);
    if (r < 0)
        return r == -EMSGSIZE ? error_set(err, EBADMSG, "malformed signature for '%s'", image->name)
                              : r;
    return signature_judge(image, data, status, err);
}

int signature_verify(const struct image_work *work, const struct published_image *image,
                     char **text, size_t *length, const char *signature, size_t signature_length,
                     struct error *err)
{
    const struct signed_data data = {
        .what = "checksums", .file = signature ? "text" : NULL, .input = -1};
    int box = work_box_open(work, err);
    if (box < 0)
        return box;
    int r = write_keys(box, image, data.what, err);
    if (!r)
        r = work_file_create(box, "text", *text, *length, err);
    if (!r && signature)
        r = work_file_create(box, "signature", signature, signature_length, err);
    if (!r)
        r = run_gpgv(box, image, &data, err);
    if (!r && !signature) {
        free(*text);
        *text = NULL;
        r = work_file_read(box, "signed", KEY_LIMIT, text, length);
        if (r)
            error_set_errno(err, -r, "cannot read the signed checksums for '%s'", image->name);
    }
    work_box_close(work, box);
    return r;
}

int signature_verify_image(const struct image_work *work, const struct published_image *image,
                           int fd, const char *signature, size_t signature_length,
                           struct error *err)
{
    const struct signed_data data = {
        .what = "contents", .file = fd < 0 ? "text" : "-", .input = fd, .is_missing = fd < 0};
    if (fd >= 0 && lseek(fd, 0, SEEK_SET) != 0)
        return error_set_errno(err, errno, "cannot read downloaded image '%s'", image->name);
    int box = work_box_open(work, err);
    if (box < 0)
        return box;
    int r = write_keys(box, image, data.what, err);
    if (!r)
        r = work_file_create(box, "text", "", 0, err);
    if (!r)
        r = work_file_create(box, "signature", signature, signature_length, err);
    if (!r)
        r = run_gpgv(box, image, &data, err);
    work_box_close(work, box);
    return r;
}
