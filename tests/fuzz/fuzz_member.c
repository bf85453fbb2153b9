// Bytes as frames and as what members keep about each other.
#include "cluster/store/client/protocol.h"
#include "cluster/store/client/txn_patch.h"
#include "cluster/store/net/connection.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct member_record record;
    struct byte_writer again;
    uint16_t type;
    uint64_t id;
    long length = connection_frame_check(data, size, &type);
    if (length > 0 && (size_t)length > size)
        __builtin_trap();
    member_gone_key_parse((struct store_bytes){data, size}, &id);
    if (member_record_decode(&record, (struct store_bytes){data, size})) {
        byte_writer_init(&again);
        member_record_encode(&again, &record);
        byte_writer_free(&again);
    }
    struct client_record client;
    if (client_record_decode(&client, (struct store_bytes){data, size})) {
        byte_writer_init(&again);
        client_record_encode(&again, &client);
        byte_writer_free(&again);
    }
    struct txn_base base;
    txn_base_keep(&base, 1, data, size / 2);
    txn_patch_apply(&base, 2, data + size / 2, size - size / 2);
    return 0;
}
