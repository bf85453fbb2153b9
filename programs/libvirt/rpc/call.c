#include "programs/libvirt/rpc/call.h"

#include <assert.h>
#include <errno.h>
#include <stdarg.h>

#include "base/text/message.h"
#include "base/utf8.h"
#include "programs/libvirt/rpc/flag_names.h"

enum { LIST_LIMIT = 16384 };

// ---- arguments ----

// `terminator` is the number of zero bytes at the string's end. Returns "" after a failure.
static const char *call_get_text(struct libvirt_call *call, struct byte_reader *in,
                                 size_t terminator)
{
    size_t length;
    const char *bytes = xdr_get_bytes(in, &length);
    length -= length ? terminator : 0;
    json_t *text = bytes && !memchr(bytes, 0, length) ? json_stringn(bytes, length) : NULL;
    in->failed |= json_array_append_new(call->values, text) != 0;
    return in->failed ? "" : json_string_value(text);
}

static const char *call_get_object(struct libvirt_call *call, struct byte_reader *in,
                                   struct uuid *uuid)
{
    const char *name = call_get_text(call, in, 0);
    byte_reader_bytes(in, uuid->bytes, sizeof(uuid->bytes));
    return name;
}

static const char *call_get_domain(struct libvirt_call *call, struct byte_reader *in,
                                   struct uuid *uuid)
{
    const char *name = call_get_object(call, in, uuid);
    xdr_get_u32(in); // the ID, which may be that of an earlier run
    return name;
}

static int call_add_domain(struct libvirt_call *call, struct byte_reader *in, json_t *list)
{
    struct uuid uuid;
    char text[UUID_TEXT_SIZE];
    call_get_domain(call, in, &uuid);
    return json_array_append_new(list, json_string(uuid_format(&uuid, text)));
}

static int call_add_parameter(struct libvirt_call *call, struct byte_reader *in, json_t *object)
{
    const char *name = call_get_text(call, in, 0);
    const uint32_t type = xdr_get_u32(in);
    json_t *value = NULL;
    if (type == XDR_STRING)
        value = json_string(call_get_text(call, in, 0));
    else if (type == XDR_INT || type == XDR_UINT || type == XDR_BOOL)
        value = json_integer(xdr_get_u32(in));
    else if (type == XDR_LLONG || type == XDR_ULLONG)
        value = json_integer((json_int_t)xdr_get_u64(in));
    return json_object_set_new(object, name, value);
}

static int call_add_number(struct libvirt_call *call, struct byte_reader *in, json_t *list)
{
    return json_array_append_new(list, json_integer(xdr_get_u32(in)));
}

// Fills `list`, which then belongs to the call.
static json_t *call_get_list(struct libvirt_call *call, struct byte_reader *in, json_t *list,
                             int (*add)(struct libvirt_call *, struct byte_reader *, json_t *))
{
    const uint32_t count = xdr_get_u32(in);
    in->failed |= json_array_append_new(call->values, list) != 0 || count > LIST_LIMIT;
    for (uint32_t i = 0; i < count && !in->failed; i++)
        if (add(call, in, list) != 0)
            in->failed = true;
    return list;
}

static void call_get_argument(struct libvirt_call *call, struct byte_reader *in, char letter,
                              struct libvirt_argument *argument)
{
    if ((letter == 'o' || letter == 'd') && !xdr_get_u32(in))
        return;
    switch (letter) {
    case 'f':
        call->flags = xdr_get_u32(in);
        break;
    case 'u':
        argument->number = xdr_get_u32(in);
        break;
    case 'h':
        argument->number = xdr_get_u64(in);
        break;
    case 'U':
        byte_reader_bytes(in, argument->uuid.bytes, sizeof(argument->uuid.bytes));
        break;
    case 'N':
        argument->text = call_get_object(call, in, &argument->uuid);
        break;
    case 'D':
    case 'd':
        argument->text = call_get_domain(call, in, &argument->uuid);
        break;
    case 'V':
        argument->owner = call_get_text(call, in, 0);
        argument->text = call_get_text(call, in, 0);
        argument->key = call_get_text(call, in, 0);
        break;
    case 'S':
        argument->text = call_get_text(call, in, 0);
        argument->owner = call_get_domain(call, in, &argument->uuid);
        break;
    case 'L':
        argument->list = call_get_list(call, in, json_array(), call_add_domain);
        break;
    case 'A':
        argument->list = call_get_list(call, in, json_array(), call_add_number);
        break;
    case 'P':
        argument->list = call_get_list(call, in, json_object(), call_add_parameter);
        break;
    default:
        assert(strchr("soc", letter));
        argument->text = call_get_text(call, in, letter == 'c');
    }
}

int libvirt_call_decode(struct libvirt_call *call, struct byte_reader *in)
{
    const struct libvirt_procedure *procedure = call->procedure;
    assert(strlen(procedure->signature) <= LIBVIRT_ARGUMENTS_LIMIT);
    call->values = json_array();
    for (unsigned i = 0; procedure->signature[i]; i++)
        call_get_argument(call, in, procedure->signature[i], &call->arguments[i]);
    if (in->failed || byte_reader_left(in))
        return libvirt_fail(call, LIBVIRT_INVALID_MESSAGE,
                            "malformed or non-UTF-8 arguments to vir%s", procedure->name);
    char refused[256];
    libvirt_flags_format(procedure->name, call->flags & ~procedure->flags, refused,
                         sizeof(refused));
    return *refused ? libvirt_fail(call, LIBVIRT_INVALID_ARGUMENT,
                                   "unsupported flags (%s) in vir%s", refused, procedure->name)
                    : 0;
}

// ---- results ----

int libvirt_reply_u32(struct libvirt_call *call, uint32_t number)
{
    xdr_put_u32(call->reply, number);
    return 0;
}

int libvirt_reply_u64(struct libvirt_call *call, uint64_t number)
{
    xdr_put_u64(call->reply, number);
    return 0;
}

int libvirt_reply_text(struct libvirt_call *call, const char *text)
{
    xdr_put_string(call->reply, text);
    return 0;
}

int libvirt_reply_zeroes(struct libvirt_call *call)
{
    for (int i = 0; i < call->procedure->variant; i++)
        xdr_put_u32(call->reply, 0);
    return 0;
}

// ---- errors ----

// Scripts search the output of virsh for these words.
static const char *const code_prefixes[] = {
    [LIBVIRT_INTERNAL] = "internal error: ",
    [LIBVIRT_NOT_SUPPORTED] = "this function is not supported by the connection driver: ",
    [LIBVIRT_INVALID_ARGUMENT] = "invalid argument: ",
    [LIBVIRT_FAILED] = "operation failed: ",
    [LIBVIRT_INVALID_XML] = "XML error: ",
    [LIBVIRT_DENIED] = "operation forbidden: ",
    [LIBVIRT_NO_DOMAIN] = "Domain not found: ",
    [LIBVIRT_NO_NETWORK] = "Network not found: ",
    [LIBVIRT_NO_POOL] = "Storage pool not found: ",
    [LIBVIRT_NO_VOLUME] = "Storage volume not found: ",
    [LIBVIRT_WRONG_STATE] = "Requested operation is not valid: ",
    [LIBVIRT_UNSUPPORTED_XML] = "unsupported configuration: ",
    [LIBVIRT_NO_SNAPSHOT] = "Domain snapshot not found: ",
    [LIBVIRT_NO_METADATA] = "metadata not found: ",
    [LIBVIRT_NO_DEVICE] = "device not found: ",
};

int libvirt_fail(struct libvirt_call *call, enum libvirt_code code, const char *format, ...)
{
    char message[sizeof(call->err->message)];
    va_list arguments;
    va_start(arguments, format);
    message_vformat(message, sizeof(message), format, arguments);
    va_end(arguments);
    call->code = code;
    error_set(call->err, EINVAL, "%s", message);
    return -EINVAL;
}

void libvirt_put_error(struct byte_writer *out, enum libvirt_code code, const char *message)
{
    enum { NO_SUBSYSTEM = 0, LEVEL_ERROR = 2, EMPTY_DETAILS = 7 };
    char text[LIBVIRT_ERROR_SIZE];
    uint32_t character;
    assert(code < sizeof(code_prefixes) / sizeof(code_prefixes[0]));
    snprintf(text, sizeof(text), "%s%s", code_prefixes[code] ?: "", message);
    // A message may have been cut in the middle of a character, which Python's clients can't read.
    for (char *at = text; *at;) {
        const size_t length = utf8_decode(at, strnlen(at, 4), &character);
        if (!length)
            *at = '?';
        at += length;
    }
    xdr_put_u32(out, code);
    xdr_put_u32(out, NO_SUBSYSTEM);
    xdr_put_optional(out, text);
    xdr_put_u32(out, LEVEL_ERROR);
    for (unsigned i = 0; i < EMPTY_DETAILS; i++)
        xdr_put_u32(out, 0);
}
