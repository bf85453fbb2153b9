#include "tests/unit/store_server.h"

#include <arpa/inet.h>
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "cluster/store/net/connection.h"
#include "tests/unit/await.h"

static void send_answer(int fd, uint64_t id, const struct byte_writer *answer)
{
    struct byte_writer w;
    byte_writer_init(&w);
    byte_writer_u32(&w, (uint32_t)(8 + answer->length));
    byte_writer_u32(&w, 0);
    byte_writer_u16(&w, CONNECTION_VERSION);
    byte_writer_u16(&w, PROTOCOL_ANSWER);
    byte_writer_u64(&w, id);
    byte_writer_bytes(&w, answer->data, answer->length);
    byte_writer_patch_u32(&w, 4, crc32c(0, w.data + 8, w.length - 8));
    for (size_t sent = 0; sent < w.length;) {
        ssize_t n = send(fd, w.data + sent, w.length - sent, MSG_NOSIGNAL);
        if (n <= 0)
            break;
        sent += (size_t)n;
    }
    byte_writer_free(&w);
}

static void answer_txn(struct store_server *server, struct byte_reader *r,
                       struct byte_writer *answer)
{
    static struct store_txn_decoded decoded;
    const uint8_t *txn = r->data + r->offset;
    size_t size = byte_reader_left(r);
    ck_assert_int_eq(store_txn_decode(&decoded, r), STORE_OK);
    bool writes = !store_txn_is_read_only(&decoded.txn);
    pthread_mutex_lock(&server->lock);
    void (*before_write)(struct store_server *) = writes ? server->before_write : NULL;
    if (before_write)
        server->before_write = NULL;
    pthread_mutex_unlock(&server->lock);
    if (before_write)
        before_write(server);
    pthread_mutex_lock(&server->lock);
    if (!writes) {
        ck_assert_int_eq(state_machine_read(server->machine, &decoded.txn, answer), 0);
    } else {
        struct byte_writer command;
        byte_writer_init(&command);
        store_command_txn(&command, txn, size);
        ck_assert_int_eq(state_machine_apply(server->machine, server->machine->applied + 1,
                                             command.data, command.length, answer),
                         0);
        byte_writer_free(&command);
    }
    pthread_mutex_unlock(&server->lock);
}

static void answer_removal(struct store_server *server, struct byte_reader *r,
                           struct byte_writer *answer)
{
    unsigned count = byte_reader_u16(r);
    ck_assert_uint_le(count, 4);
    pthread_mutex_lock(&server->lock);
    memset(server->removed, 0, sizeof(server->removed));
    for (unsigned i = 0; i < count; i++)
        server->removed[i] = byte_reader_u64(r);
    byte_writer_u8(answer, (uint8_t)server->removal);
    byte_writer_u64(answer, 0);
    pthread_mutex_unlock(&server->lock);
}

// Turns a patch into its transaction. Returns STORE_OK, or the reason for a refusal.
static enum store_status restore_txn(struct store_server *server, uint8_t kind, uint64_t id,
                                     struct byte_reader *r)
{
    if (kind == REQUEST_TXN) {
        txn_base_keep(&server->base, id, r->data + r->offset, byte_reader_left(r));
        return STORE_OK;
    }
    ck_assert_int_eq(kind, REQUEST_TXN_PATCH);
    pthread_mutex_lock(&server->lock);
    server->patches++;
    enum store_status refusal = server->patch_refusal;
    pthread_mutex_unlock(&server->lock);
    if (refusal)
        return refusal;
    if (!txn_patch_apply(&server->base, id, r->data + r->offset, byte_reader_left(r)))
        return STORE_INVALID;
    byte_reader_init(r, server->base.body, server->base.length);
    return STORE_OK;
}

static void answer_request(struct store_server *server, int fd, const uint8_t *payload,
                           size_t length)
{
    struct byte_reader r;
    struct byte_writer answer;
    pthread_mutex_lock(&server->lock);
    server->requests++;
    server->received_at = clock_boottime_ns();
    uint64_t delay_ns = server->delay_ns;
    bool silent = server->silent || server->cut;
    enum store_status refusal = server->refusal;
    server->lost += silent;
    pthread_mutex_unlock(&server->lock);
    if (silent)
        return;
    nanosleep(&(struct timespec){.tv_nsec = (long)delay_ns}, NULL);
    byte_reader_init(&r, payload, length);
    uint64_t id = byte_reader_u64(&r);
    uint8_t kind = byte_reader_u8(&r);
    byte_writer_init(&answer);
    if (refusal) {
        store_answer_status(&answer, refusal, 0, 0);
    } else if (kind == REQUEST_MEMBERS) {
        byte_writer_u8(&answer, STORE_OK);
        byte_writer_u64(&answer, 0);
        byte_writer_string(&answer, server->members);
    } else if (kind == REQUEST_MEMBER_REMOVE) {
        answer_removal(server, &r, &answer);
    } else {
        enum store_status status = restore_txn(server, kind, id, &r);
        byte_reader_u8(&r); // flags
        if (status == STORE_OK)
            answer_txn(server, &r, &answer);
        else
            store_answer_status(&answer, status, 0, 0);
    }
    pthread_mutex_lock(&server->lock);
    silent = server->silent;
    pthread_mutex_unlock(&server->lock);
    if (!silent)
        send_answer(fd, id, &answer);
    byte_writer_free(&answer);
}

static void serve_client(struct store_server *server, int fd)
{
    uint8_t buffer[65536];
    size_t length = 0;
    uint16_t type;
    ssize_t n;
    while ((n = recv(fd, buffer + length, sizeof(buffer) - length, 0)) > 0) {
        length += (size_t)n;
        long frame = connection_frame_check(buffer, length, &type);
        if (frame <= 0)
            continue;
        answer_request(server, fd, buffer + CONNECTION_HEADER, (size_t)frame - CONNECTION_HEADER);
        length = 0; // the client waits for each answer
    }
    pthread_mutex_lock(&server->lock);
    if (server->cut)
        server->lost_before = server->lost;
    server->cut = false;
    server->lost = 0;
    pthread_mutex_unlock(&server->lock);
    close(fd);
}

static void *serve(void *opaque)
{
    struct store_server *server = opaque;
    int fd;
    while ((fd = accept(server->listener, NULL, NULL)) >= 0)
        serve_client(server, fd);
    return NULL;
}

static void store_server_run(struct store_server *server)
{
    pthread_mutex_init(&server->lock, NULL);
    ck_assert_int_eq(state_machine_create(&server->machine), 0);
    ck_assert_int_eq(listen(server->listener, 1), 0);
    ck_assert_int_eq(pthread_create(&server->thread, NULL, serve, server), 0);
    server->records =
        (struct record_client){.local = server->address, .timeout_ns = UINT64_C(60000000000)};
}

void store_server_start(struct store_server *server)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    *server = (struct store_server){.directory = "/tmp/ferry-unit-XXXXXX"};
    ck_assert_ptr_nonnull(mkdtemp(server->directory));
    snprintf(address.sun_path, sizeof(address.sun_path), "%s/store", server->directory);
    snprintf(server->address, sizeof(server->address), "unix:%s/store", server->directory);
    server->listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    ck_assert_int_eq(bind(server->listener, (struct sockaddr *)&address, sizeof(address)), 0);
    store_server_run(server);
}

void store_server_start_tcp(struct store_server *server, enum store_status refusal)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t size = sizeof(address);
    *server = (struct store_server){.refusal = refusal};
    server->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    ck_assert_int_eq(bind(server->listener, (struct sockaddr *)&address, size), 0);
    ck_assert_int_eq(getsockname(server->listener, (struct sockaddr *)&address, &size), 0);
    snprintf(server->address, sizeof(server->address), "127.0.0.1:%u", ntohs(address.sin_port));
    store_server_run(server);
}

void store_server_stop(struct store_server *server)
{
    record_client_close(&server->records);
    shutdown(server->listener, SHUT_RDWR);
    AWAIT_CALL(pthread_join(server->thread, NULL));
    pthread_mutex_destroy(&server->lock);
    close(server->listener);
    if (server->directory[0]) {
        unlink(server->address + strlen("unix:"));
        rmdir(server->directory);
    }
    state_machine_destroy(server->machine);
}

void store_server_put(struct store_server *server, enum record_kind kind, const char *name,
                      const union record_value *value)
{
    char key[RECORD_KEY_SIZE];
    const struct record_key of = record_key_of(kind, name);
    record_key_format(&of, key);
    char *text = record_encode(kind, value, 0);
    struct store_op op = {.kind = STORE_PUT, .key = store_string(key), .value = store_string(text)};
    struct store_txn txn = {.then = &op, .then_count = 1};
    pthread_mutex_lock(&server->lock);
    ck_assert_int_eq(state_machine_edit(server->machine, &txn), 0);
    pthread_mutex_unlock(&server->lock);
    free(text);
}

void store_server_get(struct store_server *server, enum record_kind kind, const char *name,
                      union record_value *value)
{
    char key[RECORD_KEY_SIZE];
    struct error err;
    const struct record_key of = record_key_of(kind, name);
    record_key_format(&of, key);
    memset(value, 0, sizeof(*value));
    pthread_mutex_lock(&server->lock);
    const struct mvcc_version *stored =
        mvcc_newest(mvcc_find(&server->machine->mvcc, store_string(key)));
    if (stored) {
        const struct store_bytes bytes = {stored->value, stored->length};
        ck_assert_int_eq(record_decode(kind, bytes, value, &err), 0);
        value->mod = stored->mod;
    }
    pthread_mutex_unlock(&server->lock);
}

void store_server_set(struct store_server *server, bool silent, uint64_t delay_ns)
{
    pthread_mutex_lock(&server->lock);
    server->silent = silent;
    server->delay_ns = delay_ns;
    pthread_mutex_unlock(&server->lock);
}
