#include "base/secret_digest.h"

#include <string.h>

#include "base/text/hex.h"
#include "base/tls/gnutls_library.h"

bool secret_digest(const char *secret, char digest[SECRET_DIGEST_SIZE])
{
    uint8_t bytes[SECRET_DIGEST_SIZE / 2];
    if (gnutls_hash_fast(GNUTLS_DIG_SHA256, secret, strlen(secret), bytes) < 0)
        return false;
    hex_format(bytes, sizeof(bytes), digest);
    return true;
}
