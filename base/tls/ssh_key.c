// The private key's format is that of PROTOCOL.key in OpenSSH's sources.
#include "base/tls/ssh_key.h"

#include <endian.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/text/base64.h"
#include "base/tls/gnutls_library.h"

#define KEY_TYPE "ssh-ed25519"
#define COMMENT  "ferry"
#define MAGIC    "openssh-key-v1"
enum { HALF_SIZE = 32, PUBLIC_BLOB_SIZE = 64, BLOB_SIZE = 256, BLOCK_SIZE = 8, LINE_LENGTH = 70 };

// `pair` gets the seed, and then the public key.
static int ssh_key_generate(uint8_t pair[2 * HALF_SIZE], struct error *err)
{
    gnutls_x509_privkey_t key = NULL;
    gnutls_datum_t public = {0}, seed = {0};
    int r = gnutls_library_load(err);
    if (r)
        return r;
    int code = gnutls_x509_privkey_init(&key);
    if (!code)
        code = gnutls_x509_privkey_generate(key, GNUTLS_PK_EDDSA_ED25519,
                                            GNUTLS_CURVE_TO_BITS(GNUTLS_ECC_CURVE_ED25519), 0);
    if (!code)
        code = gnutls_x509_privkey_export_ecc_raw(key, NULL, &public, NULL, &seed);
    if (!code && public.size == HALF_SIZE && seed.size == HALF_SIZE) {
        memcpy(pair, seed.data, HALF_SIZE);
        memcpy(pair + HALF_SIZE, public.data, HALF_SIZE);
    } else {
        r = error_set(err, EIO, "cannot generate an SSH key: %s", gnutls_strerror(code));
    }
    free(public.data);
    free(seed.data);
    gnutls_x509_privkey_deinit(key);
    return r;
}

static void ssh_key_put_number(struct byte_writer *out, uint32_t number)
{
    const uint32_t big_endian = htobe32(number);
    byte_writer_bytes(out, &big_endian, sizeof(big_endian));
}

static void ssh_key_put_string(struct byte_writer *out, const void *bytes, size_t length)
{
    ssh_key_put_number(out, (uint32_t)length);
    byte_writer_bytes(out, bytes, length);
}

static void ssh_key_encode_private(struct byte_writer *out, const struct byte_writer *public,
                                   const uint8_t pair[2 * HALF_SIZE])
{
    uint8_t bytes[BLOB_SIZE];
    struct byte_writer secret;
    byte_writer_init_fixed(&secret, bytes, sizeof(bytes));
    byte_writer_u64(&secret, 0); // two equal numbers, which only test a passphrase
    byte_writer_bytes(&secret, public->data, public->length);
    ssh_key_put_string(&secret, pair, (size_t)2 * HALF_SIZE);
    ssh_key_put_string(&secret, COMMENT, strlen(COMMENT));
    for (uint8_t padding = 1; secret.length % BLOCK_SIZE; padding++)
        byte_writer_u8(&secret, padding);
    byte_writer_bytes(out, MAGIC, sizeof(MAGIC));
    ssh_key_put_string(out, "none", 4); // the cipher
    ssh_key_put_string(out, "none", 4); // the derivation of its key
    ssh_key_put_number(out, 0);         // which has no options
    ssh_key_put_number(out, 1);         // keys
    ssh_key_put_string(out, public->data, public->length);
    ssh_key_put_string(out, secret.data, secret.length);
}

static void ssh_key_format_private(struct ssh_key *key, const struct byte_writer *blob)
{
    static const char begin[] = "-----BEGIN OPENSSH PRIVATE KEY-----\n";
    static const char end[] = "-----END OPENSSH PRIVATE KEY-----\n";
    char text[BASE64_SIZE(BLOB_SIZE) + 1];
    struct byte_writer out;
    base64_encode(blob->data, blob->length, text);
    byte_writer_init_fixed(&out, key->private_text, sizeof(key->private_text));
    byte_writer_bytes(&out, begin, strlen(begin));
    for (size_t at = 0; at < strlen(text); at += LINE_LENGTH) {
        byte_writer_bytes(&out, text + at, strnlen(text + at, LINE_LENGTH));
        byte_writer_u8(&out, '\n');
    }
    byte_writer_bytes(&out, end, sizeof(end));
}

static void ssh_key_format_public(struct ssh_key *key, const struct byte_writer *blob)
{
    char text[BASE64_SIZE(PUBLIC_BLOB_SIZE) + 1];
    base64_encode(blob->data, blob->length, text);
    snprintf(key->public_line, sizeof(key->public_line), KEY_TYPE " %s " COMMENT, text);
}

int ssh_key_create(struct ssh_key *key, struct error *err)
{
    uint8_t pair[2 * HALF_SIZE], public_bytes[PUBLIC_BLOB_SIZE], private_bytes[BLOB_SIZE];
    struct byte_writer public, private;
    int r = ssh_key_generate(pair, err);
    if (r)
        return r;
    byte_writer_init_fixed(&public, public_bytes, sizeof(public_bytes));
    byte_writer_init_fixed(&private, private_bytes, sizeof(private_bytes));
    ssh_key_put_string(&public, KEY_TYPE, strlen(KEY_TYPE));
    ssh_key_put_string(&public, pair + HALF_SIZE, HALF_SIZE);
    ssh_key_encode_private(&private, &public, pair);
    ssh_key_format_private(key, &private);
    ssh_key_format_public(key, &public);
    return 0;
}
