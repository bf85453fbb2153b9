#include "programs/ferry/options/lease_option.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/units.h"

static int parse_field(struct machine_lease_params *p, const char *key, const char *value,
                       struct error *err)
{
    uint64_t most = INT64_MAX; // the largest number that JSON can carry
    uint64_t mask;
    struct uuid host;
    int r = -EINVAL;
    if (strcmp(key, "deadline") == 0 && strcmp(value, "none") == 0) {
        p->deadline_ns = LEASE_UNBOUNDED;
        return 0;
    }
    if (strcmp(key, "new-disks") == 0 && !*value) {
        p->new_disks = UINT32_MAX;
        return 0;
    }
    if (strcmp(key, "new-disks") == 0 && units_parse_number(value, UINT32_MAX, &mask) == 0) {
        p->new_disks = (unsigned)mask;
        return mask ? 0 : error_set(err, EINVAL, "invalid lease %s '%s'", key, value);
    }
    if (strcmp(key, "uuid") == 0)
        r = uuid_parse(value, &p->uuid);
    else if (strcmp(key, "name") == 0 && name_is_valid(value))
        r = snprintf(p->name, sizeof(p->name), "%s", value) < 0 ? -EINVAL : 0;
    else if (strcmp(key, "host") == 0 && uuid_parse(value, &host) == 0)
        r = uuid_format(&host, p->host) ? 0 : -EINVAL;
    else if (strcmp(key, "epoch") == 0)
        r = units_parse_number(value, most, &p->epoch);
    else if (strcmp(key, "deadline") == 0)
        r = units_parse_number(value, most, &p->deadline_ns);
    else if (strcmp(key, "accept") == 0)
        r = units_parse_number(value, most, &p->begin_until_ns);
    else if (strcmp(key, "trace") == 0)
        r = snprintf(p->trace, sizeof(p->trace), "%s", value) < (int)sizeof(p->trace) ? 0 : -EINVAL;
    else if (strcmp(key, "boot") == 0)
        r = snprintf(p->boot_id, sizeof(p->boot_id), "%s", value) < (int)sizeof(p->boot_id)
                ? 0
                : -EINVAL;
    else
        return error_set(err, EINVAL, "unknown lease field '%s'", key);
    return r < 0 ? error_set(err, EINVAL, "invalid lease %s '%s'", key, value) : 0;
}

int lease_option_parse(void *lease, const char *text, struct error *err)
{
    struct machine_lease_params *p = lease;
    static const struct uuid none;
    char *copy = strdup(text), *rest = copy, *field;
    int r = copy ? 0 : error_set(err, ENOMEM, "out of memory");
    *p = (struct machine_lease_params){0};
    while (r == 0 && (field = strsep(&rest, ","))) {
        char *value = field;
        const char *key = strsep(&value, "=");
        r = parse_field(p, key, value ? value : "", err);
    }
    free(copy);
    if (r < 0)
        return r;
    if (uuid_equal(&p->uuid, &none) || p->epoch == 0 || p->deadline_ns == 0)
        return error_set(err, EINVAL, "a lease requires uuid=, epoch= and deadline=");
    if (!p->boot_id[0])
        r = machine_lease_boot_id(p->boot_id, sizeof(p->boot_id));
    return r < 0 ? error_set_errno(err, -r, "cannot read the boot ID") : 0;
}
