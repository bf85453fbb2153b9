#include "cluster/api/tenant_view.h"

#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/phrases.h"
#include "base/text/text_list.h"
#include "cluster/records/verdict.h"

#define ASK_OPERATOR "ask a cluster operator for details"
#define CHECK_POOL   PHRASE_NO_HOST ": check the pool's name, or " ASK_OPERATOR

// Returns a fixed text for a cause that tenants need to know about, or NULL. Nothing is copied from
// `text`, so a false match can't reveal anything.
static const char *tenant_view_summarize(const char *text)
{
    static const struct {
        const char *phrase, *old_phrase, *summary; // `old_phrase` is how 0.4.0 words it
    } causes[] = {
        {PHRASE_BY_REPLICA, NULL, PHRASE_BY_REPLICA " recent writes"},
        {PHRASE_PROTECTED, NULL, "not " PHRASE_PROTECTED ": " ASK_OPERATOR},
        {PHRASE_NEEDS_BACKUP, NULL, "its disks were on a lost host: restore a backup"},
        {PHRASE_NO_FAILOVER, NULL, PHRASE_NO_FAILOVER ": " ASK_OPERATOR},
        {PHRASE_DISK_TOO_SMALL, "--disk-size: the image", PHRASE_DISK_TOO_SMALL},
        {PHRASE_UEFI_MEMORY, NULL, PHRASE_UEFI_MEMORY},
        {PHRASE_MISSING_POOL, "lack a pool", CHECK_POOL},
        {PHRASE_MISSING_POOL, "lacks a pool", CHECK_POOL},
        {PHRASE_NO_HOST, "no host fits", PHRASE_NO_HOST ": " ASK_OPERATOR},
        {PHRASE_GIVEN_UP, "and isn't started again", PHRASE_GIVEN_UP ": " ASK_OPERATOR},
        {PHRASE_SUPERSEDED, "after another request", PHRASE_SUPERSEDED},
        {PHRASE_FREEZE, "freezing the file systems",
         "cannot " PHRASE_FREEZE ": check the guest agent"},
        {PHRASE_OMITTED, "is left out, because",
         "part of the machine " PHRASE_OMITTED ": " ASK_OPERATOR},
        {PHRASE_BACKUPS_INCOMPLETE, "earlier backups may lack",
         PHRASE_BACKUPS_INCOMPLETE ": " ASK_OPERATOR},
    };
    for (size_t i = 0; i < sizeof(causes) / sizeof(causes[0]); i++)
        if (strstr(text, causes[i].phrase) ||
            (causes[i].old_phrase && strstr(text, causes[i].old_phrase)))
            return causes[i].summary;
    return NULL;
}

const char *tenant_view_text(const char *text, const char *status)
{
    // Records don't show where a text came from, so only an exact match is safe.
    static const char *const harmless[] = {
        PHRASE_GUEST_POWERED_OFF, PHRASE_GUEST_REBOOTED, PHRASE_GUEST_EXITED, PHRASE_SHUT_DOWN,
        PHRASE_POWERED_OFF,       PHRASE_DELETED,        PHRASE_PLACING,      PHRASE_STARTING,
        PHRASE_STOPPING,          PHRASE_RESTARTING,     PHRASE_DELETING,     PHRASE_PROTECTED,
        PHRASE_PANICKED,
    };
    static const char states[] =
        "crash|failed: crash|killed|pending|starting|running|stopping|stopped|restoring|deleting";
    static const char routine[] =
        "fine in-progress pending starting running paused stopped deleting deleted done desired";
    if (!text[0] || text_list_has(states, '|', text))
        return text;
    for (size_t i = 0; i < sizeof(harmless) / sizeof(harmless[0]); i++)
        if (strcmp(text, harmless[i]) == 0)
            return text;
    const char *fallback = text_list_has(routine, ' ', status) ? "" : ASK_OPERATOR;
    return tenant_view_summarize(text) ?: fallback;
}

// Returns the verdict, state or event type that the field `key` explains.
static const char *tenant_view_status(const json_t *object, const char *key)
{
    const char *verdict = json_field_text(object, "verdict");
    const char *state = json_field_text(object, "state");
    if (text_list_has("failure error", ' ', key) || verdict_is_bad(verdict_parse(verdict)))
        return "failed";
    if (state[0])
        return state;
    return verdict[0] ? verdict : json_field_text(object, "event");
}

static json_t *tenant_view_mask(const json_t *field, const char *status)
{
    if (json_is_string(field))
        return json_string(tenant_view_text(json_string_value(field), status));
    json_t *masked = json_is_array(field) ? json_array() : json_integer(0);
    for (size_t i = 0; i < json_array_size(field); i++) {
        const char *text = tenant_view_summarize(json_string_value(json_array_get(field, i)) ?: "");
        if (text)
            json_array_append_new(masked, json_string(text));
    }
    return masked;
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
        if (tenant_view_lists(allowed, key, "?"))
            json_object_set_new(value, key,
                                tenant_view_mask(field, tenant_view_status(value, key)));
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
    else if (strstr(err->message, PHRASE_NO_HOST))
        text = "no host meets the machine's requirements";
    else if (strstr(err->message, PHRASE_DISKS_ONLY))
        text = "the machine's saved memory can't be used, so pass --disks-only";
    else if (strcmp(code, "wrong-state") == 0)
        text = "the current state of the machine or its host doesn't allow this";
    else if (strcmp(code, "not-supported") == 0)
        text = "the machine's configuration doesn't support this";
    else if (err->code == EAGAIN || err->code == ETIMEDOUT || error_is(err, "busy"))
        text = "the machine or cluster is busy or isn't responding, so try again later";
    snprintf(err->message, sizeof(err->message), "%s (" ASK_OPERATOR ")", text);
}
