#include "host/backups/restic/codec.h"

#include <gcrypt.h>

#include "base/ids.h"
#include "base/library.h"
#include "base/text/hex.h"
#include "base/zstd_library.h"

enum { MAC_SIZE = RESTIC_OVERHEAD - RESTIC_NONCE_SIZE, COMPRESSION_LEVEL = 1 };

#define GCRYPT_FUNCTIONS(X)                                                                        \
    X(gcry_check_version)                                                                          \
    X(gcry_cipher_close)                                                                           \
    X(gcry_cipher_encrypt)                                                                         \
    X(gcry_cipher_open)                                                                            \
    X(gcry_cipher_setctr)                                                                          \
    X(gcry_cipher_setkey)                                                                          \
    X(gcry_kdf_derive)                                                                             \
    X(gcry_mac_close)                                                                              \
    X(gcry_mac_open)                                                                               \
    X(gcry_mac_read)                                                                               \
    X(gcry_mac_setiv)                                                                              \
    X(gcry_mac_setkey)                                                                             \
    X(gcry_mac_verify)                                                                             \
    X(gcry_mac_write)                                                                              \
    X(gcry_md_hash_buffer)

// Set by restic_codec_load(), and only read afterwards.
static struct {
    GCRYPT_FUNCTIONS(LIBRARY_MEMBER)
} library;

int restic_codec_load(struct error *err)
{
    int r = library_load(LIBRARY_GCRYPT, GCRYPT_FUNCTIONS(LIBRARY_NAME), &library, err);
    if (r)
        return r;
    if (!library.gcry_check_version("1.7.0"))
        return error_set(err, ENOSYS, "backups require libgcrypt 1.7 or later");
    if (!zstd_library_load())
        return error_set(err, ENOSYS, "backups require libzstd (Debian: apt-get install libzstd1)");
    return 0;
}

void restic_codec_free(struct restic_codec *codec)
{
    zstd_library.ZSTD_freeCCtx(codec->compressor);
    zstd_library.ZSTD_freeDCtx(codec->decompressor);
}

// ---- IDs ----

struct restic_id restic_id_of(const void *bytes, size_t length)
{
    struct restic_id id;
    library.gcry_md_hash_buffer(GCRY_MD_SHA256, id.bytes, bytes, length);
    return id;
}

char *restic_id_format(const struct restic_id *id, char text[RESTIC_ID_TEXT_SIZE])
{
    return hex_format(id->bytes, sizeof(id->bytes), text);
}

bool restic_id_parse(const char *text, size_t length, struct restic_id *id)
{
    return length == RESTIC_ID_TEXT_SIZE - 1 && hex_parse(text, id->bytes, sizeof(id->bytes));
}

int restic_id_compare(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(struct restic_id));
}

// ---- encryption ----

int restic_key_derive(struct restic_key *key, const char *password, const void *salt,
                      size_t salt_length, unsigned n, unsigned p)
{
    return library.gcry_kdf_derive(password, strlen(password), GCRY_KDF_SCRYPT, (int)n, salt,
                                   salt_length, p, sizeof(*key), key)
               ? -EINVAL
               : 0;
}

// In both functions, `length` bytes of text follow the nonce.
static bool codec_apply_cipher(const struct restic_key *key, uint8_t *nonce, size_t length)
{
    gcry_cipher_hd_t cipher;
    if (library.gcry_cipher_open(&cipher, GCRY_CIPHER_AES256, GCRY_CIPHER_MODE_CTR, 0))
        return false;
    bool failed = library.gcry_cipher_setkey(cipher, key->cipher, sizeof(key->cipher)) ||
                  library.gcry_cipher_setctr(cipher, nonce, RESTIC_NONCE_SIZE) ||
                  library.gcry_cipher_encrypt(cipher, nonce + RESTIC_NONCE_SIZE, length, NULL, 0);
    library.gcry_cipher_close(cipher);
    return !failed;
}

static bool codec_apply_mac(const struct restic_key *key, uint8_t *nonce, size_t length,
                            bool verify)
{
    gcry_mac_hd_t mac;
    uint8_t *text = nonce + RESTIC_NONCE_SIZE;
    size_t size = MAC_SIZE;
    if (library.gcry_mac_open(&mac, GCRY_MAC_POLY1305_AES, 0, NULL))
        return false;
    bool failed = library.gcry_mac_setkey(mac, key->mac, sizeof(key->mac)) ||
                  library.gcry_mac_setiv(mac, nonce, RESTIC_NONCE_SIZE) ||
                  library.gcry_mac_write(mac, text, length) ||
                  (verify ? library.gcry_mac_verify(mac, text + length, size)
                          : library.gcry_mac_read(mac, text + length, &size));
    library.gcry_mac_close(mac);
    return !failed;
}

void restic_encrypt(const struct restic_key *key, struct byte_writer *out, size_t begin)
{
    if (!byte_writer_reserve(out, MAC_SIZE))
        return;
    uint8_t *nonce = out->data + begin;
    const size_t length = out->length - begin - RESTIC_OVERHEAD;
    out->failed = random_bytes(nonce, RESTIC_NONCE_SIZE) != 0 ||
                  !codec_apply_cipher(key, nonce, length) ||
                  !codec_apply_mac(key, nonce, length, false);
}

bool restic_decrypt(const struct restic_key *key, uint8_t *bytes, size_t length,
                    struct byte_reader *plain)
{
    if (length < RESTIC_OVERHEAD)
        return false;
    byte_reader_init(plain, bytes + RESTIC_NONCE_SIZE, length - RESTIC_OVERHEAD);
    return codec_apply_mac(key, bytes, plain->length, true) &&
           codec_apply_cipher(key, bytes, plain->length);
}

// ---- compression ----

void restic_compress(struct restic_codec *codec, const void *bytes, size_t length,
                     struct byte_writer *out)
{
    const size_t bound = ZSTD_COMPRESSBOUND(length);
    if (!codec->compressor)
        codec->compressor = zstd_library.ZSTD_createCCtx();
    if (!codec->compressor)
        out->failed = true;
    uint8_t *to = byte_writer_reserve(out, bound);
    if (!to)
        return;
    size_t used = zstd_library.ZSTD_compressCCtx(codec->compressor, to, bound, bytes, length,
                                                 COMPRESSION_LEVEL);
    if (zstd_library.ZSTD_isError(used))
        out->failed = true;
    else
        out->length -= bound - used;
}

int restic_decompress(struct restic_codec *codec, const void *bytes, size_t length, size_t limit,
                      struct byte_writer *out)
{
    const unsigned long long declared = zstd_library.ZSTD_getFrameContentSize(bytes, length);
    if (!declared || (declared > limit && declared != ZSTD_CONTENTSIZE_UNKNOWN))
        return -EBADMSG;
    const size_t bound = declared < limit ? declared : limit;
    if (!codec->decompressor)
        codec->decompressor = zstd_library.ZSTD_createDCtx();
    uint8_t *to = byte_writer_reserve(out, bound);
    if (!to || !codec->decompressor)
        return -ENOMEM;
    size_t used = zstd_library.ZSTD_decompressDCtx(codec->decompressor, to, bound, bytes, length);
    if (zstd_library.ZSTD_isError(used))
        return -EBADMSG;
    out->length -= bound - used;
    return 0;
}
