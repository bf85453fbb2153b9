// ferry disk export
#pragma once

#include "programs/ferry/options.h"

extern const struct subcommand disk_export_command;
