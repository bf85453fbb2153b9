// The processes that a command has left behind. They are the children of the process that has
// started the command, which is a subreaper.
#pragma once

#include <sys/types.h>

#include "base/guest_link/guest_message.h"

// Writes the names of this process's living children, with commas between them.
void list_living_children(char names[GUEST_LEFT_RUNNING_SIZE]);
// Kills all descendants of a subreaper that this process may kill, and waits for them to exit.
void kill_descendants(pid_t parent);
