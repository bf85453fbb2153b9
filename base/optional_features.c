#include "base/optional_features.h"

#include <errno.h>

#include "base/text/text_list.h"

#ifndef FERRY_WITHOUT // the Makefile defines it for the compiler, but not for the linters
#define FERRY_WITHOUT ""
#endif

const char *optional_features_absent(void)
{
    return FERRY_WITHOUT;
}

bool optional_feature_is_absent(const char *name)
{
    return text_list_has(FERRY_WITHOUT, ' ', name);
}

int optional_feature_refuse(const char *name, const char *purpose, const char *package,
                            struct error *err)
{
    return error_set(err, ENOSYS,
                     "ferry was built without %s support, which is required for %s. Install the "
                     "development package (%s on Debian) and rebuild ferry",
                     name, purpose, package);
}
