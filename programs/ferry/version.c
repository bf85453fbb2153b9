// ferry version
#include <stdio.h>

#include "base/control/control_server.h"
#include "base/optional_features.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

static const struct option_spec options[] = {OPTIONS_FORMAT, {0}};

static void version_print(const json_t *answer)
{
    printf("ferry %s (control protocol %s)\n", FERRY_VERSION, CONTROL_PROTOCOL);
    if (*optional_features_absent())
        printf("built without: %s\n", optional_features_absent());
}

static int version(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    output_answer(json_pack("{s:s, s:s, s:s}", "version", FERRY_VERSION, "protocol",
                            CONTROL_PROTOCOL, "built_without", optional_features_absent()),
                  common->format, version_print);
    return STATUS_OK;
}

const struct subcommand command_version = {
    .name = "version",
    .arguments = "",
    .summary = "Show ferry's version",
    .options = options,
    .act = version,
};
