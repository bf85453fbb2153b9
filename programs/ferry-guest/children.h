// The processes that a command has left behind. They are the children of this process, which is a
// subreaper.
#pragma once

#include "base/guest_link/guest_message.h"

// Writes the names of the living children, with commas between them.
void list_living_children(char names[GUEST_LEFT_RUNNING_SIZE]);
// Kills all descendants that this user may kill, and waits for their ends.
void kill_descendants(void);
