#include "programs/libvirt/rpc/xdr.h"

#include <endian.h>

static void xdr_put_padding(struct byte_writer *out, size_t length)
{
    byte_writer_bytes(out, "\0\0", -length % 4);
}

void xdr_put_u32(struct byte_writer *out, uint32_t number)
{
    byte_writer_u32(out, htobe32(number));
}

void xdr_put_u64(struct byte_writer *out, uint64_t number)
{
    byte_writer_u64(out, htobe64(number));
}

void xdr_put_bytes(struct byte_writer *out, const void *bytes, size_t length)
{
    xdr_put_u32(out, (uint32_t)length);
    byte_writer_bytes(out, bytes, length);
    xdr_put_padding(out, length);
}

void xdr_put_string(struct byte_writer *out, const char *text)
{
    xdr_put_bytes(out, text, strlen(text));
}

void xdr_put_optional(struct byte_writer *out, const char *text)
{
    xdr_put_u32(out, text != NULL);
    if (text)
        xdr_put_string(out, text);
}

void xdr_put_object(struct byte_writer *out, const char *name, const struct uuid *uuid)
{
    xdr_put_string(out, name);
    byte_writer_bytes(out, uuid->bytes, sizeof(uuid->bytes));
}

struct xdr_list xdr_list_begin(struct byte_writer *out)
{
    const struct xdr_list list = {.out = out, .offset = out->length};
    xdr_put_u32(out, 0);
    return list;
}

void xdr_list_add(struct xdr_list *list)
{
    byte_writer_patch_u32(list->out, list->offset, htobe32(++list->count));
}

static void xdr_list_add_name(struct xdr_list *list, const char *prefix, const char *name,
                              enum xdr_type type)
{
    char whole[80]; // the clients' limit
    snprintf(whole, sizeof(whole), "%s%s", prefix, name);
    xdr_list_add(list);
    xdr_put_string(list->out, whole);
    xdr_put_u32(list->out, type);
}

void xdr_list_add_number(struct xdr_list *list, const char *prefix, const char *name,
                         enum xdr_type type, uint64_t number)
{
    xdr_list_add_name(list, prefix, name, type);
    if (type == XDR_LLONG || type == XDR_ULLONG)
        xdr_put_u64(list->out, number);
    else
        xdr_put_u32(list->out, (uint32_t)number);
}

void xdr_list_add_text(struct xdr_list *list, const char *prefix, const char *name,
                       const char *text)
{
    xdr_list_add_name(list, prefix, name, XDR_STRING);
    xdr_put_string(list->out, text);
}

uint32_t xdr_get_u32(struct byte_reader *in)
{
    return be32toh(byte_reader_u32(in));
}

uint64_t xdr_get_u64(struct byte_reader *in)
{
    return be64toh(byte_reader_u64(in));
}

const char *xdr_get_bytes(struct byte_reader *in, size_t *length)
{
    *length = xdr_get_u32(in);
    return (const char *)byte_reader_view(in, *length + -*length % 4);
}
