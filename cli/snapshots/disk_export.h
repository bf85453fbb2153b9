// ferry disk export
#pragma once

#include "cli/options.h"

extern const struct subcommand disk_export_command;
