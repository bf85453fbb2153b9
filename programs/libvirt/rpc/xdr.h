// XDR (RFC 4506) on top of the byte cursors: big-endian, and padded to four bytes. A failure is
// sticky, as in base/bytes.h. XDR's char, short and bool take four bytes, too.
#pragma once

#include "base/bytes.h"
#include "base/ids.h"

void xdr_put_u32(struct byte_writer *out, uint32_t number);
void xdr_put_u64(struct byte_writer *out, uint64_t number);
// Writes a length, and then the bytes.
void xdr_put_bytes(struct byte_writer *out, const void *bytes, size_t length);
void xdr_put_string(struct byte_writer *out, const char *text);
// Writes a string that may be missing (NULL).
void xdr_put_optional(struct byte_writer *out, const char *text);
// Writes the reference to a network or a pool. The reference to a domain starts like this.
void xdr_put_object(struct byte_writer *out, const char *name, const struct uuid *uuid);

// An array whose length isn't known in advance. Call xdr_list_add() once for each element.
struct xdr_list {
    struct byte_writer *out;
    size_t offset;
    uint32_t count;
};
struct xdr_list xdr_list_begin(struct byte_writer *out);
void xdr_list_add(struct xdr_list *list);

// The types of libvirt's typed parameters, which are pairs of a name and a value.
enum xdr_type { XDR_INT = 1, XDR_UINT, XDR_LLONG, XDR_ULLONG, XDR_DOUBLE, XDR_BOOL, XDR_STRING };
// These add a typed parameter, whose name is `prefix` followed by `name`.
void xdr_list_add_number(struct xdr_list *list, const char *prefix, const char *name,
                         enum xdr_type type, uint64_t number);
void xdr_list_add_text(struct xdr_list *list, const char *prefix, const char *name,
                       const char *text);

uint32_t xdr_get_u32(struct byte_reader *in);
uint64_t xdr_get_u64(struct byte_reader *in);
// Returns a pointer into the reader's data, or NULL after a failure.
const char *xdr_get_bytes(struct byte_reader *in, size_t *length);
