// One call of a libvirt client, and the entries of the tables of procedures.
//
// The server decodes and checks all arguments by the entry's signature. Then it calls the entry's
// function, which writes its results to call->reply (xdr.h) and returns 0, or returns -errno with a
// message in call->err. Each connection has a process of its own, with one thread. So functions may
// block for a moment and start helpers, and must lock the files that they change.
#pragma once

#include <jansson.h>

#include "base/error.h"
#include "programs/libvirt/rpc/xdr.h"
#include "vmm/runtime_dir.h"

// The codes of errors, by which clients decide what to do.
enum libvirt_code {
    LIBVIRT_INTERNAL = 1,
    LIBVIRT_NOT_SUPPORTED = 3,
    LIBVIRT_INVALID_ARGUMENT = 8,
    LIBVIRT_FAILED = 9,
    LIBVIRT_INVALID_XML = 27,
    LIBVIRT_DENIED = 29,
    LIBVIRT_INVALID_MESSAGE = 39,
    LIBVIRT_NO_DOMAIN = 42,
    LIBVIRT_NO_NETWORK = 43,
    LIBVIRT_NO_POOL = 49,
    LIBVIRT_NO_VOLUME = 50,
    LIBVIRT_WRONG_STATE = 55,
    LIBVIRT_UNSUPPORTED_XML = 67,
    LIBVIRT_NO_SNAPSHOT = 72,
    LIBVIRT_REVERT_RISKY = 77, // `virsh snapshot-revert --force` sends its flag only after this
    LIBVIRT_NO_METADATA = 80,
    LIBVIRT_VOLUME_EXISTS = 90,
    LIBVIRT_NO_DEVICE = 99,
};

// A signature has one letter for each argument:
//
//   u  32 bits: `number`                  h  64 bits: `number`
//   f  the flags: call->flags             U  a UUID: `uuid`
//   s  a string: `text`                   o  a string that may be missing: `text`, or NULL
//   c  a cookie, which is a string with its terminating zero, or empty: `text`
//   N  a network or a pool: `text` is its name, and `uuid`
//   D  a domain: the same                 d  a domain that may be missing (`text` is NULL)
//   V  a volume: `text` is its name, `owner` the name of its pool, and `key`
//   S  a snapshot: `text` is its name; `owner` and `uuid` are those of its domain
//   L  a list of domains: `list` has their UUIDs as strings
//   A  an array of 32 bits each: `list` has the numbers
//   P  typed parameters: `list` is an object
//
// Strings are valid UTF-8 without zero bytes, and live as long as the call. Names are unchecked.
struct libvirt_argument {
    uint64_t number;
    const char *text, *owner, *key;
    struct uuid uuid;
    json_t *list;
};

enum { LIBVIRT_ARGUMENTS_LIMIT = 6, LIBVIRT_ERROR_SIZE = 128 << 10 };

struct libvirt_call {
    struct libvirt_session *session;
    struct libvirt_streams *streams;
    const struct libvirt_procedure *procedure;
    const char *runtime_dir; // the option of `ferry libvirt serve`; may be NULL
    const struct runtime_dir *dir;
    struct libvirt_argument arguments[LIBVIRT_ARGUMENTS_LIMIT]; // in the order of the signature
    uint32_t flags, serial;
    json_t *values; // owns what the arguments point to
    struct byte_writer *reply;
    int reply_fd; // goes to the client with the reply, and is then closed; -1: none
    struct error *err;
    json_t *obstacles;      // all reasons for the error, or NULL; owned by `values`
    enum libvirt_code code; // 0: LIBVIRT_FAILED
};

struct domain;

struct libvirt_procedure {
    uint32_t number;  // 0 ends a table
    const char *name; // of the function in libvirt's API, without "vir": "DomainCreate"
    const char *signature;
    int (*run)(struct libvirt_call *call);
    // Instead of run(): gets the domain of the first argument (programs/libvirt/domains/domain.h).
    int (*on_domain)(struct libvirt_call *call, struct domain *domain);
    // For a run() that finds the pool or network of the first argument
    // (programs/libvirt/objects.h).
    int (*on_object)(struct libvirt_call *call, json_t *object);
    bool live;      // the domain must run
    bool locks;     // the domain or pool is locked meanwhile
    uint32_t flags; // those that are accepted; the server refuses all others
    bool changes;   // read-only connections may not call it
    // It runs in a process of its own, so that the client's other calls and streams continue. It
    // can't open a stream or pass a descriptor.
    bool slow;
    int variant;      // for a function that serves several procedures
    const char *note; // for the generated page: how ferry differs from libvirt; may be NULL
};

// Sets the error's code and message, and returns -EINVAL. The server starts the message with the
// words that libvirt has for the code, such as "Domain not found: ".
int libvirt_fail(struct libvirt_call *call, enum libvirt_code code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

// These add a result to the reply, and return 0.
int libvirt_reply_u32(struct libvirt_call *call, uint32_t number);
int libvirt_reply_u64(struct libvirt_call *call, uint64_t number);
int libvirt_reply_text(struct libvirt_call *call, const char *text);
// A procedure whose results are all zero or empty. Its variant is their size in words of 32 bits.
int libvirt_reply_zeroes(struct libvirt_call *call);

// Decodes the arguments of call->procedure. Returns 0, or -errno with a message. The caller
// releases call->values in either case.
int libvirt_call_decode(struct libvirt_call *call, struct byte_reader *in);
// Writes the error of a call that has failed.
void libvirt_put_error(struct byte_writer *out, enum libvirt_code code, const char *message);
