#include "cluster/api/tenant_view.h"

#include "base/log.h"
#include "base/text/text_list.h"

#define ASK_OPERATOR "ask the cluster's operator for details"

const char *tenant_view_text(const char *text, const char *topic)
{
    // Records don't show where a text came from, so only an exact match is safe.
    static const char harmless[] =
        "the guest powered off|the guest rebooted|the guest exited|crash|failed: crash|killed|"
        "it was shut down on request|it was powered off on request|the machine was deleted|"
        "pending|starting|running|stopping|stopped|restoring|deleting|it is about to get a host|"
        "it is starting|it is stopping|it is being restarted|it is being deleted|"
        "protected against the loss of its host";
    if (!text[0] || text_list_has(harmless, '|', text))
        return text;
    if (strcmp(topic, "protection") == 0)
        return "not protected against the loss of its host: " ASK_OPERATOR;
    return text_list_has("pending why_not", ' ', topic) ? "no host fits: " ASK_OPERATOR
                                                        : ASK_OPERATOR;
}

static bool tenant_view_lists(const char *allowed, const char *key, const char *suffix)
{
    char entry[64];
    snprintf(entry, sizeof(entry), "%s%s", key, suffix);
    return text_list_has(allowed, ' ', entry);
}

void tenant_view_filter(json_t *value, const char *allowed)
{
    const char *key;
    json_t *field;
    void *next;
    for (size_t i = 0; i < json_array_size(value); i++)
        tenant_view_filter(json_array_get(value, i), allowed);
    json_object_foreach_safe (value, next, key, field) {
        const bool is_masked = tenant_view_lists(allowed, key, "?");
        const char *text = json_string_value(field);
        const char *topic = json_string_value(json_object_get(value, "state")) ?: key;
        if (is_masked && text)
            json_object_set_new(value, key, json_string(tenant_view_text(text, topic)));
        else if (is_masked)
            json_object_set_new(value, key, json_is_array(field) ? json_array() : json_integer(0));
        else if (tenant_view_lists(allowed, key, ""))
            tenant_view_filter(field, allowed);
        else if (!tenant_view_lists(allowed, key, "*"))
            json_object_del(value, key);
    }
}

void tenant_view_error(const char *tenant, const char *method, struct error *err)
{
    const char *code = control_error_code(err), *text = "the request failed on a host";
    // Every error from another process has an answer code, so there it isn't a mark. A machine
    // uses these three codes to reject the request itself, for example because it has no screen.
    const bool is_own =
        err->code == EREMOTEIO
            ? api_find_method(method)->machine &&
                  text_list_has("invalid-params not-supported no-migration", ' ', code)
            : err->answer && !text_list_has("no-room no-storage", ' ', code);
    if (!tenant[0] || !err->code || is_own)
        return;
    log_info("%s failed for tenant '%s': %s", method, tenant, err->message);
    if (error_is(err, "no-room"))
        text = "the machine would use the capacity that is reserved for a host failure";
    else if (strcmp(code, "wrong-state") == 0)
        text = "no host fits, or the machine's current state doesn't allow this";
    else if (strcmp(code, "not-supported") == 0)
        text = "the machine's configuration doesn't support this";
    else if (err->code == EAGAIN || err->code == ETIMEDOUT || error_is(err, "busy"))
        text = "the machine or cluster is busy or isn't responding, so try again later";
    snprintf(err->message, sizeof(err->message), "%s (" ASK_OPERATOR ")", text);
}
