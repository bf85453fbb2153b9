#include "cluster/member/subject.h"

#include <string.h>

#include "base/ids.h"
#include "base/text/hex.h"
#include "cluster/member/member.h"

enum { HEX = 16 }; // digits of an id

bool certificate_id_parse(const char *text, uint64_t *id)
{
    *id = strlen(text) == HEX ? hex_parse_id(text) : 0;
    return *id != 0;
}

bool subject_id(const struct tls_subject *subject, uint64_t *id)
{
    return certificate_id_parse(subject->id, id);
}

static bool subject_begins_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

bool subject_is_read_only(const struct tls_subject *subject)
{
    return strcmp(subject->unit, MEMBER_UNIT_READ_ONLY) == 0 ||
           subject_begins_with(subject->unit, MEMBER_UNIT_READ_ONLY " ");
}

const char *subject_tenant(const struct tls_subject *subject)
{
    const char *unit = subject->unit;
    if (subject_begins_with(unit, MEMBER_UNIT_READ_ONLY " "))
        unit += sizeof(MEMBER_UNIT_READ_ONLY);
    if (!subject_begins_with(unit, MEMBER_UNIT_TENANT))
        return "";
    const char *tenant = unit + sizeof(MEMBER_UNIT_TENANT) - 1;
    return name_is_valid(tenant) ? tenant : "-"; // no tenant has this name
}

bool subject_is_same_party(const struct tls_subject *one, const struct tls_subject *other)
{
    const char *tenant = subject_tenant(one);
    return tenant[0] ? strcmp(tenant, subject_tenant(other)) == 0
                     : strcmp(one->id, other->id) == 0 && strcmp(one->name, other->name) == 0;
}
