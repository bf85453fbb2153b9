// Cleans up after a killed command, for example by deleting its large temporary files. The janitor
// is a copy of the process that waits in its own session, so that Ctrl-C and signals to the process
// group miss it.
#pragma once

// Allows this program to start janitors. Services don't, because they clean up after their workers.
void janitor_enable(void);
// Arranges for clean() to run if this process dies before janitor_dismiss(). clean() sees memory
// as it is now, has no descriptor except stderr, and must take the locks that protect the files. It
// is retried for a while if it returns -EBUSY. Returns a handle, or 0 if no janitor was started.
int janitor_start(int (*clean)(const void *opaque), const void *opaque);
// Lets the janitor exit without cleaning up, and resets the handle. Ignores a handle of 0.
void janitor_dismiss(int *janitor);
