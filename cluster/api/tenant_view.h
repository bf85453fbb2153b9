// What tenants see. Methods build the same response for every caller, and these functions reduce
// it just before it's sent. Anything that isn't explicitly allowed is hidden.
#pragma once

#include "cluster/api/methods.h"

// Removes every field that `allowed` doesn't list from `value`, in place and at every depth.
// `allowed` is a method's `for_tenants`, with entries separated by spaces. NAME keeps a field and
// filters its contents, and NAME* keeps it whole. NAME? masks it: a string goes through
// tenant_view_text(), a list keeps only fixed texts for known warnings, and a number becomes 0.
void tenant_view_filter(json_t *value, const char *allowed);
// Returns `text` if it's known to be harmless, or else a static text. `status` is the verdict or
// state that `text` explains: unless it indicates a problem, an unknown text becomes "".
const char *tenant_view_text(const char *text, const char *status);
// Logs the error's message and replaces it with a fixed text, unless this process has marked it as
// the caller's to fix with api_refuse(), error_refuse() or api_blame_caller(). The codes are
// kept. Does nothing if there's no error, or if `tenant` is "".
void tenant_view_error(const char *tenant, const char *method, struct error *err);
