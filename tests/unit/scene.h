// Sets up files from tables, for tests of code that decides by what it finds on a disk.
//
// In texts, ' stands for ", ~ for the scene's directory, '@' for the path of the scene's subject,
// and $ for the members of the subject's present stamp (vmm/disks/disk_stamp.h).
#pragma once

#include <jansson.h>
#include <stdbool.h>

// Instead of new contents, a file can get one of these.
#define SCENE_GONE       "<gone>"
#define SCENE_UNREADABLE "<unreadable>" // becomes a directory, because root can read all files
#define SCENE_APPENDED   "<appended>"   // keeps the time of its last write
#define SCENE_REWRITTEN  "<rewritten>"  // keeps its size
#define SCENE_TOUCHED    "<touched>"    // keeps both
#define SCENE_LOCKED     "<locked>"     // as by a running machine
#define SCENE_LINK       "<link>"       // a symbolic link to the subject

struct scene_step {
    const char *file, *text;
};
enum { SCENE_STEPS = 4 };

// Changes to a new directory, and creates the file `subject` there. run_suite() removes both.
void scene_begin(const char *subject);
// Returns the absolute path of a file. The last eight results stay valid.
char *scene_path(const char *file);
// Writes a file, and creates its directories. The file "@" is the subject.
void scene_put(const char *file, const char *text);
// Calls scene_put() for the steps that have a file.
void scene_play(const struct scene_step steps[SCENE_STEPS]);
// Returns a new JSON value.
json_t *scene_parse(const char *text);
bool scene_has(const char *file);
// Whether the file begins with this text.
bool scene_reads(const char *file, const char *text);
