// A key that another process or thread has: handshakes work as with one's own.
#include <check.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/tls/certificates.h"
#include "base/tls/tls_signer.h"
#include "migrate/channel.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/runtime_root.h"

static char own[PATH_MAX], key[PATH_MAX], trusted[PATH_MAX], other[PATH_MAX];

static void write_text(char path[PATH_MAX], const char *name, const char *text)
{
    snprintf(path, PATH_MAX, "%.80s/%s", root, name);
    FILE *file = fopen(path, "w");
    ck_assert(file && fputs(text, file) >= 0 && fclose(file) == 0);
}

static void make_files(void)
{
    struct certificate_pair ca, request, another;
    const struct certificate_subject subject = {.name = "h1", .id = "01", .seconds = 1000};
    char *certificate;
    set_up();
    ck_assert_int_eq(certificate_make_ca("test", &ca, &err), 0);
    ck_assert_int_eq(certificate_make_request("h1", &request, &err), 0);
    ck_assert_int_eq(certificate_make_request("h2", &another, &err), 0);
    ck_assert_int_eq(certificate_sign(&ca, request.certificate, &subject, &certificate, &err), 0);
    write_text(own, "own.pem", certificate);
    write_text(key, "key.pem", request.key);
    write_text(other, "other.pem", another.key);
    write_text(trusted, "ca.pem", ca.certificate);
    free(certificate);
    certificate_pair_free(&ca);
    certificate_pair_free(&request);
    certificate_pair_free(&another);
}

static struct tls_files files(void)
{
    return (struct tls_files){tls_source(own), tls_source(key), tls_source(trusted)};
}

struct side {
    struct channel channel;
    struct tls_credentials *credentials;
    bool server;
    int result;
    struct error err;
};

static void *shake(void *opaque)
{
    struct side *side = opaque;
    side->result =
        channel_secure(&side->channel, side->credentials, side->server, NULL, &side->err);
    return NULL;
}

static struct tls_credentials *signed_by(int signer)
{
    struct tls_credentials *credentials;
    int r = tls_credentials_load_signed(&credentials, tls_source(own), signer, tls_source(trusted),
                                        &err);
    ck_assert_msg(r == 0, "%s", err.message);
    return credentials;
}

START_TEST(both_sides_shake_hands_without_a_key)
{
    int signers[2], ends[2];
    const struct tls_files all = files();
    ck_assert_msg(tls_signer_start_process(&all, TLS_SIGNER_SERVER, &signers[0], &err) == 0, "%s",
                  err.message);
    ck_assert_msg(tls_signer_start_thread(&all, TLS_SIGNER_CLIENT, &signers[1], &err) == 0, "%s",
                  err.message);
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    struct side sides[2];
    pthread_t thread;
    for (int i = 0; i < 2; i++)
        sides[i] = (struct side){
            .channel = {.fd = ends[i]}, .credentials = signed_by(signers[i]), .server = i == 0};
    pthread_create(&thread, NULL, shake, &sides[0]);
    shake(&sides[1]);
    AWAIT_CALL(pthread_join(thread, NULL));
    for (int i = 0; i < 2; i++) {
        ck_assert_msg(sides[i].result == 0, "%d: %s", i, sides[i].err.message);
        ck_assert_int_eq(channel_check_peer(&sides[i].channel, "id:01", &err), 0);
        channel_close(&sides[i].channel);
    }
    tls_credentials_free(sides[0].credentials);
    tls_credentials_free(sides[1].credentials);
}
END_TEST

START_TEST(a_client_gets_as_many_signatures_as_a_move_needs)
{
    int signer, count = 0;
    const struct tls_files all = files();
    uint8_t hash[32] = {1};
    gnutls_datum_t data = {hash, sizeof(hash)}, signature = {0};
    ck_assert_int_eq(tls_signer_start_process(&all, TLS_SIGNER_CLIENT, &signer, &err), 0);
    while (count < 1000 &&
           tls_signer_sign(signer, true, GNUTLS_SIGN_ECDSA_SHA256, &data, &signature) == 0) {
        free(signature.data);
        count++;
    }
    ck_assert_int_eq(count, 200);
    close(signer);
}
END_TEST

START_TEST(a_server_can_end_its_signer_in_advance)
{
    int signer;
    const struct tls_files all = files();
    uint8_t hash[32] = {1};
    gnutls_datum_t data = {hash, sizeof(hash)}, signature = {0};
    ck_assert_int_eq(tls_signer_start_process(&all, TLS_SIGNER_SERVER, &signer, &err), 0);
    tls_signer_end_soon(signer, 1000);
    ck_assert_int_eq(tls_signer_sign(signer, true, GNUTLS_SIGN_ECDSA_SHA256, &data, &signature), 0);
    free(signature.data);
    tls_signer_end_soon(signer, 0);
    tls_signer_end_soon(signer, 1000);
    char byte;
    // Its end resets the connection if it hasn't read the last request.
    ssize_t n = recv(signer, &byte, 1, 0);
    ck_assert(n == 0 || (n < 0 && errno == ECONNRESET));
    close(signer);
}
END_TEST

START_TEST(wrong_files_are_named)
{
    int signer;
    struct tls_files all = files();
    all.key = tls_source(other);
    ck_assert_int_eq(tls_signer_start_process(&all, TLS_SIGNER_SERVER, &signer, &err), -EINVAL);
    ck_assert_ptr_nonnull(strstr(err.message, "other.pem"));
    all.key = tls_source("/nowhere");
    ck_assert_int_eq(tls_signer_start_thread(&all, TLS_SIGNER_SERVER, &signer, &err), -ENOENT);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("tls signer");
    TCase *tests = tcase_create("tls signer");
    tcase_add_checked_fixture(tests, make_files, tear_down);
    tcase_add_test(tests, both_sides_shake_hands_without_a_key);
    tcase_add_test(tests, a_client_gets_as_many_signatures_as_a_move_needs);
    tcase_add_test(tests, a_server_can_end_its_signer_in_advance);
    tcase_add_test(tests, wrong_files_are_named);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
