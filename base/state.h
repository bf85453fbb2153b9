// Declared state: a device lists the fields that it keeps during a pause, snapshot or migration in
// a table beside its struct.
//
// A section describes itself: it has its name, version and fields, and each field has its name,
// type and count. So a reader loads the fields that it knows, and can name those that it does not
// know. A new field that old readers may skip is marked as optional. Fields are little-endian and
// of fixed width.
//
//   section: string name, u16 version, u16 field count, fields
//   field:   string name, u8 type, u8 flags (1 = optional), u32 count, count * width bytes
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/bytes.h"
#include "base/error.h"

enum state_type { STATE_U8 = 1, STATE_U16 = 2, STATE_U32 = 3, STATE_U64 = 4, STATE_BOOL = 5 };

struct state_field {
    const char *name;
    enum state_type type;
    size_t offset;
    uint32_t count; // number of elements; 1 for a plain member
    uint16_t
        since; // first section version with this field; older streams leave the member unchanged
    bool optional; // readers that do not know it may skip it
};

#define STATE_FIELD(kind, structure, member)                                                       \
    {.name = #member, .type = kind, .offset = offsetof(structure, member), .count = 1, .since = 1}
// A field that older versions neither write nor need.
#define STATE_OPTIONAL(kind, structure, member)                                                    \
    {.name = #member,                                                                              \
     .type = kind,                                                                                 \
     .offset = offsetof(structure, member),                                                        \
     .count = 1,                                                                                   \
     .since = 1,                                                                                   \
     .optional = true}
#define STATE_ARRAY(kind, structure, member)                                                       \
    {.name = #member,                                                                              \
     .type = kind,                                                                                 \
     .offset = offsetof(structure, member),                                                        \
     .count = sizeof(((structure *)0)->member) / sizeof(((structure *)0)->member[0]),              \
     .since = 1}

struct state_section {
    const char *name;
    uint16_t version;
    const struct state_field *fields; // the last entry has no name
};

// Appends the section. The writer records failures.
void state_section_save(const struct state_section *section, const void *object,
                        struct byte_writer *w);
// Reads one section, which must have this name. Returns 0, -EPROTO if it is malformed, -ENOTSUP if
// the version is newer or a required field is unknown, or -EBADMSG if a field of the stream's
// version is missing. The message names the version or field. After an error, the object may be
// partly loaded.
int state_section_load(const struct state_section *section, void *object, struct byte_reader *r,
                       struct error *err);
