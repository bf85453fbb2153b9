// Reads and changes single elements of a domain's <metadata>, which is kept as text. Each
// application has one element there, in a namespace of its own.
#pragma once

#include <jansson.h>

#include "base/error.h"

// Returns the element of the namespace `uri` as a new string, without its prefix, or NULL.
json_t *metadata_get(const char *metadata, const char *uri);
// Returns a new <metadata> in which `element` replaces that element, with `prefix` before the names
// of its tags. An empty `element` only removes. Returns NULL with a message.
json_t *metadata_set(const char *metadata, const char *element, const char *prefix, const char *uri,
                     struct error *err);
