// The checksums, encryption and compression of restic's format, by libgcrypt and libzstd. Both are
// loaded when they are needed.
//
// Encrypted data is NONCE (16 bytes), the ciphertext of AES-256-CTR, and its Poly1305-AES (16).
#pragma once

#include "base/bytes.h"
#include "base/error.h"

enum { RESTIC_ID_TEXT_SIZE = 65, RESTIC_NONCE_SIZE = 16, RESTIC_OVERHEAD = 32 };

// The SHA-256 of a blob's plaintext, or of a file as it is stored.
struct restic_id {
    uint8_t bytes[32];
};

struct restic_key {
    uint8_t cipher[32];
    uint8_t mac[32]; // k, then r
};

// One thread's state of the libraries. Initialize with {0}.
struct restic_codec {
    void *compressor, *decompressor;
};

// Call this first, while there is one thread. Returns 0, or -ENOSYS with a message.
int restic_codec_load(struct error *err);
void restic_codec_free(struct restic_codec *codec);

struct restic_id restic_id_of(const void *bytes, size_t length);
// Returns `text`.
char *restic_id_format(const struct restic_id *id, char text[RESTIC_ID_TEXT_SIZE]);
bool restic_id_parse(const char *text, size_t length, struct restic_id *id);
// For qsort() and bsearch().
int restic_id_compare(const void *a, const void *b);

// scrypt with r = 8. Returns 0 or -EINVAL.
int restic_key_derive(struct restic_key *key, const char *password, const void *salt,
                      size_t salt_length, unsigned n, unsigned p);

// Encrypts in place what `out` has from `begin` on, which starts with RESTIC_NONCE_SIZE reserved
// bytes, and appends the MAC. A failure sets out->failed.
void restic_encrypt(const struct restic_key *key, struct byte_writer *out, size_t begin);
// Decrypts in place, and points `plain` into `bytes`. Returns false, and changes nothing, if the
// MAC is wrong.
bool restic_decrypt(const struct restic_key *key, uint8_t *bytes, size_t length,
                    struct byte_reader *plain);
// Appends to `out`. A failure sets out->failed.
void restic_compress(struct restic_codec *codec, const void *bytes, size_t length,
                     struct byte_writer *out);
// Appends at most `limit` bytes to `out`. Returns 0, -EBADMSG or -ENOMEM.
int restic_decompress(struct restic_codec *codec, const void *bytes, size_t length, size_t limit,
                      struct byte_writer *out);
