// Events of a cluster as sentences for people.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>

// The state from earlier events. Each member is an object keyed by machine UUID or host name.
struct event_text {
    json_t *names;   // a deleted machine has no name in most of its events
    json_t *desired; // each machine's last `desired` event, used to suppress duplicates
    json_t *deleted; // the revision of the deletion
    json_t *hosts;   // each host's last sentence, used to suppress duplicates
};

enum { EVENT_TEXT_SIZE = 1200 };

void event_text_init(struct event_text *text);
void event_text_free(struct event_text *text);
// Sets how sentences name the machine.
void event_text_set_name(struct event_text *text, const char *uuid, const char *name);
// Writes the sentence without a full stop. Returns false if the event says nothing new to people:
// it is an intermediate step, or repeats what is known.
bool event_text_write(struct event_text *text, const json_t *event, char out[EVENT_TEXT_SIZE]);
