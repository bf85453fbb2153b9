#include "host/backups/restic/session.h"

#include <pthread.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/text/base64.h"

enum {
    REPOSITORY_VERSION = 2,
    COMPRESSED_FILE = 2, // the first byte of the plaintext
    LOADING_THREADS = 4,
    // Key files aren't authenticated, so these limit the memory and the time that they can demand.
    KEYS_LIMIT = 20,
    SCRYPT_N_LIMIT = 1 << 18,
    SCRYPT_WORK_LIMIT = 1 << 21, // N * p
    KEY_FIELD_SIZE = 1024,
};

// Returns a session for another thread.
static struct restic_session restic_session_copy(const struct restic_session *session)
{
    struct restic_session copy = {.storage = session->storage, .key = session->key};
    copy.storage.connection = NULL;
    return copy;
}

void restic_session_free(struct restic_session *session)
{
    if (session->storage.connection)
        session->storage.ops->disconnect(&session->storage);
    restic_codec_free(&session->codec);
    byte_writer_free(&session->stored);
    byte_writer_free(&session->plain);
}

// ---- files ----

static int session_explain(const char *folder, const struct restic_id *id, int result,
                           struct error *err)
{
    char name[RESTIC_ID_TEXT_SIZE];
    if (result != -EBADMSG)
        return result ? error_set_errno(err, -result, "cannot read %s", folder) : 0;
    return error_set(err, EBADMSG, "file '%s%s%s' is corrupt", folder, id ? "/" : "",
                     id ? restic_id_format(id, name) : "");
}

static int session_fetch(struct restic_session *session, const char *folder,
                         const struct restic_id *id, size_t limit, struct error *err)
{
    const struct restic_range range = {.length = limit, .is_whole = true};
    int r = session->storage.ops->load(&session->storage, folder, id, range, &session->stored, err);
    if (r || !id)
        return r;
    const struct restic_id found = restic_id_of(session->stored.data, session->stored.length);
    return restic_id_compare(&found, id) ? session_explain(folder, id, -EBADMSG, err) : 0;
}

// Loads a file of at most `limit` bytes. `text` is valid until the session's next use.
static int restic_session_load(struct restic_session *session, const char *folder,
                               const struct restic_id *id, size_t limit, struct byte_reader *text,
                               struct error *err)
{
    int r = session_fetch(session, folder, id, limit, err);
    if (r)
        return r;
    if (!restic_decrypt(session->key, session->stored.data, session->stored.length, text))
        return session_explain(folder, id, -EBADMSG, err);
    if (!text->length || text->data[0] != COMPRESSED_FILE)
        return 0;
    byte_writer_reset(&session->plain);
    r = restic_decompress(&session->codec, text->data + 1, text->length - 1, limit,
                          &session->plain);
    byte_reader_init(text, session->plain.data, session->plain.length);
    return session_explain(folder, id, r, err);
}

// Compresses, encrypts and saves JSON text, and returns the new file's name in *id.
static int restic_session_save(struct restic_session *session, const char *folder, const void *text,
                               size_t length, struct restic_id *id, struct error *err)
{
    struct byte_writer *out = &session->stored;
    byte_writer_reset(out);
    byte_writer_reserve(out, RESTIC_NONCE_SIZE);
    byte_writer_u8(out, COMPRESSED_FILE);
    restic_compress(&session->codec, text, length, out);
    restic_encrypt(session->key, out, 0);
    if (out->failed)
        return error_set(err, ENOMEM, "out of memory");
    *id = restic_id_of(out->data, out->length);
    return session->storage.ops->save(&session->storage, folder, id, out, err);
}

int restic_session_save_json(struct restic_session *session, const char *folder,
                             const json_t *object, struct restic_id *id, struct error *err)
{
    auto_free char *text = json_dumps(object, JSON_COMPACT);
    return text ? restic_session_save(session, folder, text, strlen(text), id, err)
                : error_set(err, ENOMEM, "out of memory");
}

// ---- many files ----

struct session_loading {
    struct restic_session model;
    const struct restic_folder *files;
    const struct restic_visit *visit;
    pthread_mutex_t lock; // guards the members below, and the calls of visit()
    size_t next;
    struct error failure;
};

static void session_load_files(struct session_loading *loading, struct restic_session *session)
{
    const struct restic_visit *visit = loading->visit;
    pthread_mutex_lock(&loading->lock);
    while (!loading->failure.code && loading->next < loading->files->count) {
        const struct restic_id *id = &loading->files->entries[loading->next++].id;
        struct byte_reader text;
        struct error why = {0};
        pthread_mutex_unlock(&loading->lock);
        int r = restic_session_load(session, visit->folder, id, visit->limit, &text, &why);
        pthread_mutex_lock(&loading->lock);
        if (!r)
            r = session_explain(visit->folder, id, visit->visit(visit->opaque, id, &text), &why);
        if (r && !(r == -ENOENT && visit->may_vanish))
            *(r == -EBADMSG || r == -ENOENT ? visit->damage : &loading->failure) = why;
    }
    pthread_mutex_unlock(&loading->lock);
}

static void *session_loading_thread(void *opaque)
{
    struct session_loading *loading = opaque;
    struct restic_session session = loading->model;
    session_load_files(loading, &session);
    restic_session_free(&session);
    return NULL;
}

int restic_session_visit(struct restic_session *session, const struct restic_folder *files,
                         const struct restic_visit *visit, struct error *err)
{
    struct restic_folder all = {0};
    int r = files ? 0 : session->storage.ops->list(&session->storage, visit->folder, &all, err);
    struct session_loading loading = {restic_session_copy(session), files ? files : &all, visit,
                                      .lock = PTHREAD_MUTEX_INITIALIZER};
    pthread_t threads[LOADING_THREADS];
    size_t count = 0;
    while (!r && count < LOADING_THREADS && count < loading.files->count / 4 &&
           pthread_create(&threads[count], NULL, session_loading_thread, &loading) == 0)
        count++;
    if (!r)
        session_load_files(&loading, session);
    while (count)
        pthread_join(threads[--count], NULL);
    free(all.entries);
    if (loading.failure.code)
        *err = loading.failure;
    return r ? r : -loading.failure.code;
}

// ---- the key ----

// Decodes a field in Base64. Returns its length, or 0.
static size_t session_decode(const json_t *object, const char *name, uint8_t out[KEY_FIELD_SIZE])
{
    size_t length =
        (size_t)snprintf((char *)out, KEY_FIELD_SIZE, "%s", json_field_text(object, name));
    return length < KEY_FIELD_SIZE && base64_decode(out, &length) == 0 ? length : 0;
}

static bool session_read_key_part(const json_t *object, const char *name, uint8_t *out, size_t size)
{
    uint8_t bytes[KEY_FIELD_SIZE];
    if (session_decode(object, name, bytes) != size)
        return false;
    memcpy(out, bytes, size);
    return true;
}

static bool session_unwrap_key(const json_t *file, const struct restic_key *derived,
                               struct restic_key *key)
{
    uint8_t data[KEY_FIELD_SIZE];
    struct byte_reader text;
    if (bytes_are_zero(derived, sizeof(*derived)) ||
        !restic_decrypt(derived, data, session_decode(file, "data", data), &text))
        return false;
    json_auto_t *master = json_loadb((const char *)text.data, text.length, 0, NULL);
    const json_t *mac = json_object_get(master, "mac");
    return session_read_key_part(master, "encrypt", key->cipher, 32) &&
           session_read_key_part(mac, "k", key->mac, 16) &&
           session_read_key_part(mac, "r", key->mac + 16, 16);
}

static bool session_derive_key(const json_t *file, const char *password, struct restic_key *derived)
{
    uint8_t salt[KEY_FIELD_SIZE];
    const uint64_t n = json_field_number(file, "N"), p = json_field_number(file, "p");
    const size_t length = session_decode(file, "salt", salt);
    return strcmp(json_field_text(file, "kdf"), "scrypt") == 0 &&
           json_field_number(file, "r") == 8 && n > 1 && n <= SCRYPT_N_LIMIT && !(n & (n - 1)) &&
           p && p <= SCRYPT_WORK_LIMIT / n && p <= 1024 && length &&
           restic_key_derive(derived, password, salt, length, (unsigned)n, (unsigned)p) == 0;
}

// Without a password, only tries *derived.
static int session_find_key(struct restic_session *session, const struct restic_folder *keys,
                            const char *password, struct restic_key *derived, struct error *err)
{
    bool all_usable = keys->count && keys->count <= KEYS_LIMIT;
    for (size_t i = 0; i < keys->count && i < KEYS_LIMIT; i++) {
        int r = session_fetch(session, "keys", &keys->entries[i].id, RESTIC_SMALL_FILE_LIMIT, err);
        if (r && r != -EBADMSG && r != -ENOENT)
            return r;
        json_auto_t *file =
            r ? NULL
              : json_loadb((const char *)session->stored.data, session->stored.length, 0, NULL);
        if (password && !session_derive_key(file, password, derived))
            all_usable = false;
        else if (session_unwrap_key(file, derived, session->key))
            return 0;
    }
    return error_set(err, EKEYREJECTED,
                     "wrong password%s. Provide the correct password with --password-file",
                     all_usable ? "" : ", or a file in its keys/ directory is missing or corrupt");
}

static int session_check_version(struct restic_session *session, struct error *err)
{
    struct byte_reader text = {0};
    int r = restic_session_load(session, "config", NULL, RESTIC_SMALL_FILE_LIMIT, &text, err);
    if (r)
        return r;
    json_auto_t *config = json_loadb((const char *)text.data, text.length, 0, NULL);
    const unsigned long long version = json_field_number(config, "version");
    if (version == REPOSITORY_VERSION)
        return 0;
    return error_set(err, EPROTONOSUPPORT, "unsupported format version %llu (expected %d)%s",
                     version, REPOSITORY_VERSION,
                     version == 1 ? ". To upgrade, run: restic migrate upgrade_repo_v2" : "");
}

int restic_session_open(struct restic_session *session, const char *password,
                        struct restic_key *derived, struct error *err)
{
    struct restic_folder keys = {0};
    int r = session->storage.ops->list(&session->storage, "keys", &keys, err);
    if (!r)
        r = session_fetch(session, "config", NULL, RESTIC_SMALL_FILE_LIMIT, err);
    if (r == -ENOENT && keys.count)
        r = error_set(err, EBADMSG,
                      "its 'config' file is missing. Restore the file, or use "
                      "a different repository");
    if (!r && !*password)
        r = error_set(err, ENOKEY,
                      "this host has no password saved for it. Provide one with --password-file");
    if (!r)
        r = session_find_key(session, &keys, NULL, derived, err);
    if (r == -EKEYREJECTED)
        r = session_find_key(session, &keys, password, derived, err);
    free(keys.entries);
    return r ? r : session_check_version(session, err);
}

// ---- times ----

char *restic_time_format(uint64_t ns, char text[RESTIC_TIME_SIZE])
{
    const struct timespec time = clock_timespec(ns);
    struct tm parts;
    size_t length =
        strftime(text, RESTIC_TIME_SIZE, "%Y-%m-%dT%H:%M:%S", gmtime_r(&time.tv_sec, &parts));
    snprintf(text + length, RESTIC_TIME_SIZE - length, ".%09ldZ", time.tv_nsec);
    return text;
}

uint64_t restic_time_parse(const char *text)
{
    struct tm parts = {0}, zone = {0};
    uint64_t ns = 0, unit = NSEC_PER_SEC;
    text = strptime(text, "%Y-%m-%dT%H:%M:%S", &parts);
    if (text && *text == '.') {
        for (text++; *text >= '0' && *text <= '9'; text++) {
            unit /= 10;
            ns += (uint64_t)(*text - '0') * unit;
        }
    }
    if (!text || !strptime(text, "%z", &zone))
        return 0;
    const uint64_t seconds = (uint64_t)(timegm(&parts) - zone.tm_gmtoff);
    return seconds < INT64_MAX / NSEC_PER_SEC ? seconds * NSEC_PER_SEC + ns : 0;
}
