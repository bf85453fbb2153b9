// This host's system and hardware, without personal data.
#pragma once

// Calls visit() for each fact that the host reveals. `key` is for JSON, and `title` for people.
void host_facts_list(void (*visit)(void *opaque, const char *key, const char *title,
                                   const char *value),
                     void *opaque);
