// What pools and networks have in common: clients list them, find them and ask for their flags in
// the same way. Each is a JSON object with "name", "uuid", "active", "persistent" and "autostart".
#pragma once

#include "base/json_fields.h"
#include "programs/libvirt/xml_take.h"

struct object_kind {
    const char *noun;
    enum libvirt_code missing;
};

// The variants of the procedures that objects_answer() serves.
enum object_query {
    OBJECT_BY_NAME,
    OBJECT_BY_UUID,
    OBJECT_IS_ACTIVE,
    OBJECT_IS_PERSISTENT,
    OBJECT_HAS_AUTOSTART,
    OBJECTS_COUNT_ACTIVE,
    OBJECTS_COUNT_INACTIVE,
    OBJECTS_NAME_ACTIVE,
    OBJECTS_NAME_INACTIVE,
    OBJECTS_LIST,
};
enum { OBJECTS_LIST_FLAGS = 0x3f };

// Functions that return an int return 0, or -errno with a message in call->err.
int objects_answer(struct libvirt_call *call, const struct object_kind *kind, const json_t *all);
// These return an element of `all`, or NULL with a message. The second one finds the object that
// the first argument refers to.
json_t *objects_find(struct libvirt_call *call, const struct object_kind *kind, const json_t *all,
                     const char *key, const char *value);
json_t *objects_find_argument(struct libvirt_call *call, const struct object_kind *kind,
                              const json_t *all);
// Returns a new object with the name and the UUID of a definition, and with the other members of
// the object that it redefines. Returns NULL with a message if they conflict with one of `all`.
json_t *objects_define(struct libvirt_call *call, const struct object_kind *kind, const json_t *all,
                       const struct xml_node *root);

// Keeps other clients from changing pools and networks. Returns a descriptor of OBJECTS_DIRECTORY,
// which is beside the machines' data, or -errno with a message.
#define OBJECTS_DIRECTORY ".libvirt"
int objects_lock(struct libvirt_call *call);

int object_check_active(struct libvirt_call *call, const struct object_kind *kind,
                        const json_t *object, bool wanted);
// Adds the reference to the object to the reply, and returns 0.
int object_reply(struct libvirt_call *call, const json_t *object);

// Parses a document whose root is `element`, with a <name> that could be that of a file. Returns
// NULL with a message.
struct xml_node *object_parse(struct libvirt_call *call, const char *text, const char *element);
void object_free_xml(struct xml_node **root);
#define auto_object_xml __attribute__((cleanup(object_free_xml)))
