#include "vmm/config/machine_lineage.h"

#include <errno.h>

#include "base/json_fields.h"

int machine_lineage_compare(const struct machine_lineage *a, const struct machine_lineage *b)
{
    if (a->restores != b->restores)
        return a->restores < b->restores ? -1 : 1;
    return (a->restored_ms > b->restored_ms) - (a->restored_ms < b->restored_ms);
}

json_t *machine_lineage_to_json(const struct machine_lineage *lineage)
{
    if (!lineage->restores)
        return json_null();
    return json_pack("{s:I, s:I}", "restores", (json_int_t)lineage->restores, "restored_ms",
                     (json_int_t)lineage->restored_ms);
}

int machine_lineage_from_json(struct machine_lineage *lineage, const json_t *value,
                              struct error *err)
{
    const struct machine_lineage found = {json_field_number(value, "restores"),
                                          json_field_number(value, "restored_ms")};
    const bool is_valid = found.restores && found.restores <= LINEAGE_NUMBER_LIMIT &&
                          found.restored_ms <= LINEAGE_NUMBER_LIMIT;
    if (value && !json_is_null(value) && !is_valid)
        return error_set(err, EINVAL,
                         "must contain numeric \"restores\" and \"restored_ms\" fields");
    *lineage = found;
    return 0;
}
