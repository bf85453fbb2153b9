// An etcd in memory behind fake_etcd.h: ranges, transactions and watches with one history. A test
// decides which requests and answers get lost, what is answered from an old state, and when etcd
// goes back to one.
#pragma once

#include <stdint.h>

#include "tests/unit/fake_etcd.h"

enum { MODEL_EVENTS = 512, MODEL_KEY = 200, MODEL_VALUE = 2048 };

struct model_event {
    uint64_t mod, create, version;
    bool gone;
    uint8_t key[MODEL_KEY];
    size_t length;
    char value[MODEL_VALUE]; // in base64, as etcd sends it
};

struct model_etcd {
    struct fake_etcd fake;
    pthread_mutex_t lock; // guards all that follows
    struct model_event events[MODEL_EVENTS];
    unsigned count;
    uint64_t revision;
    // Set by the test.
    unsigned lose_requests, lose_answers; // of the next transactions
    uint64_t
        answers_old;   // ranges and refused transactions show this earlier revision; 0: the latest
    uint64_t claims;   // the next transaction says that it had this revision; 0: its own
    bool watches_hang; // and bring nothing
    unsigned delay_ranges; // ms between the state that a range shows and its answer
    bool closing;
    unsigned watch_run;      // watches of earlier runs end
    unsigned transactions;   // that were carried out
    unsigned delayed_ranges; // that have taken their state, and then waited for `delay_ranges`
};

void model_etcd_start(struct model_etcd *model);
void model_etcd_stop(struct model_etcd *model);
// Runs a part of a test while etcd does nothing.
#define MODEL_SET(model, what)                                                                     \
    do {                                                                                           \
        pthread_mutex_lock(&(model)->lock);                                                        \
        what;                                                                                      \
        pthread_mutex_unlock(&(model)->lock);                                                      \
    } while (0)
// Another client writes a key, and the mark of its change.
void model_etcd_put(struct model_etcd *model, const char *key, const char *value);
// Forgets all changes after `revision`, as if a backup was restored. Watches end.
void model_etcd_go_back(struct model_etcd *model, uint64_t revision);
