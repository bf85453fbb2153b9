// How subcommands reach a ferryd: on this host by its socket in the runtime directory, in another
// cluster by TLS (cluster_access.h).
#pragma once

#include <jansson.h>

#include "base/ids.h"
#include "programs/ferry/options.h"

// Calls one method. Takes ownership of `params`. *result becomes a new object; `result` may be
// NULL. Returns 0, or -errno with a message.
int daemon_call(const struct common_options *common, const char *method, json_t *params,
                json_t **result, struct error *err);
// Like daemon_call(), for a method that may take longer than others.
int daemon_call_for(const struct common_options *common, int timeout_ms, const char *method,
                    json_t *params, json_t **result, struct error *err);
// Like daemon_call(), for methods that take long. Repeats the call for
// up to an hour while the answer is "busy", and prints why it waits.
int daemon_call_patiently(const struct common_options *common, const char *method, json_t *params,
                          json_t **result, struct error *err);

// Calls a method that answers in pages, and passes each of them to take(). Takes ownership of
// `params`.
int daemon_visit_pages(const struct common_options *common, const char *method, json_t *params,
                       void (*take)(void *opaque, json_t *page), void *opaque, struct error *err);
// Like daemon_visit_pages(), but returns the first page, whose array `list` also has the members of
// the other pages, or NULL with a message.
json_t *daemon_read_pages(const struct common_options *common, const char *method, json_t *params,
                          const char *list, struct error *err);

// The same as daemon_call() for hints, which must not take a long time: returns NULL if there is no
// answer soon.
json_t *daemon_call_briefly(const struct common_options *common, const char *method);

// The state of a call that is repeated. Initialize it with zeros.
struct daemon_repeat {
    bool awaits_change;   // set by the caller: the answer only changes when the records change
    unsigned first;       // in a cluster that is reached from outside: the host to try first
    uint64_t changed;     // from "event.wait"
    uint64_t next_ns;     // the earliest time for the next call
    uint64_t polls_until; // ferryd has refused to wait; poll until this time
};
// The same as daemon_call_for(), but ten times a second at most. With `awaits_change`, ferryd first
// waits for a change, if it can. A client host can't, and tenants may not ask for it.
int daemon_call_again(const struct common_options *common, struct daemon_repeat *repeat,
                      int timeout_ms, const char *method, json_t *params, json_t **result,
                      struct error *err);

// Calls `method` repeatedly until check() accepts the result. check() returns 0 to accept it, or an
// error that ends the wait. To keep waiting, it sets the reason in *err, and returns 1 to wait for
// a change of the records, or DAEMON_POLL for something that no record shows. When ferryd answers
// with an error, check() gets NULL, and *err has the message. A call without an answer in time is
// repeated; in a cluster that is reached from outside, the next host gets it. Takes ownership of
// `params`. Returns -ETIMEDOUT with the last reason after `timeout_ns` (0: one minute;
// DAEMON_WAIT_FOR_EVER: never).
enum { DAEMON_POLL = 2 };
#define DAEMON_WAIT_FOR_EVER UINT64_MAX
int daemon_await(const struct common_options *common, uint64_t timeout_ns, const char *method,
                 json_t *params,
                 int (*check)(void *opaque, const json_t *result, struct error *err), void *opaque,
                 struct error *err);
// Writes the name by which the caller can name a machine of ferryd's answer: "web", or "acme/web"
// if it belongs to a tenant that isn't the caller's.
enum { DAEMON_NAME_SIZE = 2 * NAME_LIMIT + 2 };
const char *daemon_name_of(const json_t *answer, const json_t *machine, char out[DAEMON_NAME_SIZE]);
// Whether the cluster has the machine. Returns 1 or 0, or -errno with a message if the cluster
// doesn't answer. -ENOENT: this host has no ferryd. `is_hint`: waits only for a short time.
int daemon_has_machine(const struct common_options *common, const char *name, bool is_hint,
                       struct error *err);
// Lets the ferryd of this host connect *fd to the host of a machine, as "vm.show" describes it.
int daemon_open_stream(const struct common_options *common, const json_t *machine, json_t *question,
                       int *fd, struct error *err);
