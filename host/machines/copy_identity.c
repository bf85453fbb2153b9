#include "host/machines/copy_identity.h"

#include <stdlib.h>

void copy_identity_drop_credentials(struct machine_config *config)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < config->oem_string_count; i++) {
        if (seed_is_credential(config->oem_strings[i]))
            free(config->oem_strings[i]);
        else
            config->oem_strings[kept++] = config->oem_strings[i];
    }
    config->oem_string_count = kept;
}

int copy_identity_create(struct machine_config *config, const char *directory,
                         struct login_options *options, struct error *err)
{
    copy_identity_drop_credentials(config);
    options->is_of_clone = true;
    return login_create(config, directory, options, err);
}
