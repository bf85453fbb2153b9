#include "vmm/config/disk_identity.h"

#include <errno.h>
#include <string.h>

bool disk_identity_is_set(const struct disk_identity *identity)
{
    return !uuid_equal(&identity->uuid, &(struct uuid){0});
}

bool disk_identity_same_disk(const struct disk_identity *a, const struct disk_identity *b)
{
    return disk_identity_is_set(a) && uuid_equal(&a->uuid, &b->uuid);
}

uint32_t disk_identity_state(const struct disk_identity *identity)
{
    return identity->state_count ? identity->states[identity->state_count - 1] : 0;
}

static bool disk_identity_has_state(const struct disk_identity *identity, uint32_t state)
{
    for (unsigned i = 0; i < identity->state_count; i++)
        if (identity->states[i] == state)
            return true;
    return state == 0;
}

enum disk_relation disk_identity_compare(const struct disk_identity *copy,
                                         const struct disk_identity *other)
{
    if (!disk_identity_same_disk(copy, other))
        return DISK_UNRELATED;
    if (disk_identity_state(copy) == disk_identity_state(other))
        return DISK_SAME;
    if (disk_identity_has_state(other, disk_identity_state(copy)))
        return DISK_OLDER;
    return disk_identity_has_state(copy, disk_identity_state(other)) ? DISK_NEWER : DISK_DIVERGED;
}

int disk_identity_create(struct disk_identity *identity, struct error *err)
{
    *identity = (struct disk_identity){0};
    int r = uuid_generate_random(&identity->uuid);
    return r ? error_set_errno(err, -r, "cannot generate a disk UUID") : 0;
}

int disk_identity_advance(struct disk_identity *identity, uint32_t spare, struct error *err)
{
    uint32_t state = 0;
    while (disk_identity_has_state(identity, state)) {
        int r = random_bytes(&state, sizeof(state));
        if (r)
            return error_set_errno(err, -r, "cannot update the disk history");
    }
    if (identity->state_count == DISK_HISTORY_LIMIT) {
        unsigned forgotten = 0;
        identity->state_count--;
        for (unsigned i = 0; i < identity->state_count; i++)
            if (identity->states[i] == spare)
                forgotten = i;
        memmove(&identity->states[forgotten], &identity->states[forgotten + 1],
                (identity->state_count - forgotten) * sizeof(state));
    }
    identity->states[identity->state_count++] = state;
    return 0;
}

void disk_identity_to_json(const struct disk_identity *identity, json_t *object)
{
    char text[UUID_TEXT_SIZE];
    if (!disk_identity_is_set(identity))
        return;
    json_object_set_new(object, "uuid", json_string(uuid_format(&identity->uuid, text)));
    if (identity->needs_consent)
        json_object_set_new(object, "needs_consent", json_true());
    if (!identity->state_count)
        return;
    json_t *history = json_array();
    for (unsigned i = 0; i < identity->state_count; i++)
        json_array_append_new(history, json_integer(identity->states[i]));
    json_object_set_new(object, "history", history);
}

int disk_identity_from_json(struct disk_identity *identity, const json_t *object, struct error *err)
{
    const json_t *uuid = json_object_get(object, "uuid");
    const json_t *history = json_object_get(object, "history");
    const json_t *consent = json_object_get(object, "needs_consent");
    *identity = (struct disk_identity){.needs_consent = json_is_true(consent)};
    if (consent && !json_is_boolean(consent))
        return error_set(err, EINVAL, "needs_consent: must be true or false");
    if (uuid && (!json_is_string(uuid) || uuid_parse(json_string_value(uuid), &identity->uuid)))
        return error_set(err, EINVAL, "uuid: must be a UUID (8-4-4-4-12 hexadecimal digits)");
    if (history && (!disk_identity_is_set(identity) || !json_is_array(history) ||
                    json_array_size(history) > DISK_HISTORY_LIMIT))
        return error_set(err, EINVAL,
                         "history: requires a UUID and must be an array of up to %d states",
                         DISK_HISTORY_LIMIT);
    for (size_t i = 0; i < json_array_size(history); i++) {
        json_int_t state = json_integer_value(json_array_get(history, i));
        if (state < 1 || state > UINT32_MAX)
            return error_set(err, EINVAL, "history: each state must be a number from 1 to %u",
                             UINT32_MAX);
        identity->states[identity->state_count++] = (uint32_t)state;
    }
    return 0;
}

bool disk_identity_has_key(const char *key)
{
    return strcmp(key, "uuid") == 0 || strcmp(key, "history") == 0 ||
           strcmp(key, "needs_consent") == 0;
}
