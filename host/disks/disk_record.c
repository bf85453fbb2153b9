#include "host/disks/disk_record.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "vmm/config/machine_config.h"

_Static_assert((int)DISK_RECORD_LIMIT == (int)MACHINE_DISKS_LIMIT, "a record can list all disks");

const struct recorded_disk *disk_record_find(const struct disk_record *record, unsigned number)
{
    for (unsigned i = 0; i < record->list.count; i++)
        if (record->list.disks[i].number == number)
            return &record->list.disks[i];
    return NULL;
}

bool recorded_disks_equal(const struct recorded_disks *a, const struct recorded_disks *b)
{
    return a->count == b->count && memcmp(a->disks, b->disks, a->count * sizeof(a->disks[0])) == 0;
}

void recorded_disks_from_json(struct recorded_disks *list, const json_t *array)
{
    *list = (struct recorded_disks){0};
    for (size_t i = 0; i < json_array_size(array) && i < DISK_RECORD_LIMIT; i++) {
        const json_t *object = json_array_get(array, i);
        struct recorded_disk disk = {.number = (uint32_t)json_field_number(object, "number"),
                                     .branch = (uint32_t)json_field_number(object, "branch")};
        if (uuid_parse(json_field_text(object, "uuid"), &disk.uuid) == 0)
            list->disks[list->count++] = disk;
    }
}

bool disk_record_is_empty(const struct disk_record *record)
{
    return !record->epoch && !record->forgotten_from && !record->is_forced && !record->list.count &&
           !record->last_host[0];
}

json_t *disk_record_to_json(const struct disk_record *record)
{
    char text[UUID_TEXT_SIZE];
    json_auto_t *list = json_array();
    for (unsigned i = 0; i < record->list.count; i++) {
        const struct recorded_disk *disk = &record->list.disks[i];
        json_t *object =
            json_pack("{s:I, s:s, s:I}", "number", (json_int_t)disk->number, "uuid",
                      uuid_format(&disk->uuid, text), "branch", (json_int_t)disk->branch);
        if (json_array_append_new(list, object) != 0)
            return NULL;
    }
    json_auto_t *known = record->known_until[0] ? json_array() : NULL;
    for (unsigned i = 0; i < DISK_RECORD_RESTORES_LIMIT && record->known_until[i]; i++)
        if (json_array_append_new(known, json_integer((json_int_t)record->known_until[i])) != 0)
            return NULL;
    return json_pack("{s:I, s:I, s:O*, s:b, s:O, s:s*, s:s*, s:o*, s:o*}", "epoch",
                     (json_int_t)record->epoch, "forgotten_from",
                     (json_int_t)record->forgotten_from, "known_until", known, "forced",
                     record->is_forced, "list", list, "last_host",
                     record->last_host[0] ? record->last_host : NULL, "proofs",
                     record->proofs[0] ? record->proofs : NULL, "protection",
                     record->protection ? json_integer(record->protection) : NULL, "forced_epoch",
                     record->forced_epoch ? json_integer((json_int_t)record->forced_epoch) : NULL);
}

void disk_record_from_json(struct disk_record *record, const json_t *object)
{
    record->epoch = json_field_number(object, "epoch");
    record->forgotten_from = json_field_number(object, "forgotten_from");
    const json_t *known = json_object_get(object, "known_until");
    for (unsigned i = 0; i < DISK_RECORD_RESTORES_LIMIT; i++)
        record->known_until[i] = (uint64_t)json_integer_value(json_array_get(known, i));
    record->protection = (uint32_t)json_field_number(object, "protection");
    record->forced_epoch = json_field_number(object, "forced_epoch");
    record->is_forced = json_is_true(json_object_get(object, "forced"));
    snprintf(record->last_host, sizeof(record->last_host), "%s",
             json_field_text(object, "last_host"));
    snprintf(record->proofs, sizeof(record->proofs), "%s", json_field_text(object, "proofs"));
    recorded_disks_from_json(&record->list, json_object_get(object, "list"));
}
