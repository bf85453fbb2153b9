// What libvirt's clients send: messages with the arguments of each procedure, streams, and XML. No
// procedure runs, because the input could name any file.
#include <sys/mman.h>

#include "base/cleanup.h"
#include "programs/libvirt/domains/domain_xml.h"
#include "programs/libvirt/domains/metadata.h"
#include "programs/libvirt/networks/network_xml.h"
#include "programs/libvirt/procedures.h"
#include "programs/libvirt/rpc/stream.h"
#include "programs/libvirt/storage/pools.h"

enum { UPLOAD_LIMIT = 1 << 16 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

// Whatever the reader accepts must be written as well-formed XML.
static void fuzz_domain(const char *text)
{
    struct error err = {0};
    struct libvirt_call call = {.err = &err};
    auto_domain_xml struct domain_xml xml = {0}, device = {0};
    struct xml_writer writer = {0};
    struct xml_node *root;
    char name[NAME_LIMIT + 1];
    domain_derive_name(text, true, name);
    if (!name_is_valid(name))
        abort();
    domain_xml_read_device(&call, text, &device);
    if (domain_xml_read(&call, text, &xml) != 0)
        return;
    domain_xml_write(&writer, &(struct domain){.labels = xml.labels}, &xml.described);
    auto_free char *written = xml_finish(&writer);
    if (xml_tree_parse(written, strlen(written), &root, &err) != 0)
        abort();
    xml_tree_free(root);
}

static void fuzz_network(const char *text)
{
    struct libvirt_call call = {.err = &(struct error){0}};
    auto_object_xml struct xml_node *root = object_parse(&call, text, "network");
    json_auto_t *reserved = json_array();
    struct network network;
    json_decref(storage_read_permissions(&call, root));
    if (root && network_xml_read(&call, root, &network, reserved, &(struct xml_notes){0}) == 0 &&
        !network_name_is_valid(network.name))
        abort();
}

static void fuzz_metadata(const char *text)
{
    struct error err = {0};
    json_auto_t *once = metadata_set("", text, "a", "urn:a", &err);
    json_decref(metadata_set(text, "<b/>", "b", "urn:b", &err));
    if (once)
        json_decref(metadata_get(json_string_value(once), "urn:a"));
    json_decref(metadata_get(text, "v"));
}

static void fuzz_messages(int input)
{
    struct libvirt_streams streams = {.client = -1};
    struct byte_writer buffer = {0};
    struct libvirt_header header;
    struct byte_reader body;
    while (libvirt_message_receive(input, &buffer, &header, &body) == 0) {
        struct error err = {0};
        struct libvirt_call call = {.procedure = libvirt_procedure_find(header.procedure),
                                    .streams = &streams,
                                    .serial = header.serial,
                                    .err = &err};
        if (header.type != LIBVIRT_CALL)
            libvirt_streams_receive(&streams, &header, &body);
        else if (call.procedure && libvirt_call_decode(&call, &body) == 0)
            libvirt_stream_open(&call, memfd_create("upload", 0), LIBVIRT_FROM_CLIENT,
                                UPLOAD_LIMIT);
        json_decref(call.values);
    }
    libvirt_streams_close(&streams);
    byte_writer_free(&buffer);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    auto_free char *text = strndup((const char *)data, size);
    auto_close int input = memfd_create("input", 0);
    fuzz_domain(text);
    fuzz_network(text);
    fuzz_metadata(text);
    if (pwrite(input, data, size, 0) == (ssize_t)size)
        fuzz_messages(input);
    return 0;
}
