// Finds everything in the cluster whose verdict isn't fine, for the status, the metrics and the
// events (cluster/records/verdict.h).
#pragma once

#include "cluster/api/api.h"
#include "cluster/records/verdict.h"

enum judged_kind { JUDGED_HOST, JUDGED_SCHEDULE, JUDGED_MACHINE, JUDGED_KINDS };

// An object with its verdict.
struct judged {
    enum judged_kind kind;
    const char *id;   // a host's name, the name of a schedule's record, or a machine's UUID
    const char *name; // for people
    struct verdict verdict;
};

// Returns "host", "schedule" or "machine".
const char *judged_kind_name(enum judged_kind kind);
// Sets the fields "verdict" and "verdict_reason" of a row of a list.
void verdict_to_json(json_t *row, const struct verdict *verdict);

// Reads the records into call->view, and calls `visit` for each object that isn't fine. The object
// is only valid during that call. `store` is as for verdict_of_host(). Returns 0, or -errno with a
// message in call->err.
int verdicts_visit(struct api_call *call, const json_t *store,
                   void (*visit)(void *opaque, const struct judged *judged), void *opaque);

// Returns a new array for "verdicts" of cluster.status: the objects that are stuck or unknown.
// Reads the records as verdicts_visit() does. Returns NULL with a message in call->err.
json_t *verdicts_list(struct api_call *call, const json_t *store);
// Completes the result of cluster.status, whose "warnings" are those about the whole cluster. Then
// "verdicts" and "warnings" both have everything: as objects, and as sentences.
void verdicts_add_to_status(json_t *status, json_t *verdicts);
