#include "cluster/worker/pool_reserve.h"

#include <sys/param.h>

#include "base/files/free_space.h"
#include "base/json_fields.h"

uint64_t pool_reserve_of(uint64_t pool_size)
{
    return MIN(pool_size / 20, UINT64_C(8) << 30);
}

bool pool_reserves_are_free(const json_t *pools, const json_t *wanted)
{
    const json_t *pool;
    size_t i;
    json_array_foreach (pools, i, pool) {
        const uint64_t needed = json_field_number(wanted, json_field_text(pool, "name"));
        struct free_space space;
        if (!json_field_flag(pool, "shared") && !json_object_get(pool, "type") &&
            free_space_measure(-1, json_field_text(pool, "path"), &space) == 0 &&
            space.available < needed + pool_reserve_of(space.size))
            return false;
    }
    return true;
}
