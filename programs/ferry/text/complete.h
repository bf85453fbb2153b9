// Completion for shells (packaging/completion). `ferry __complete WORD...` prints the completions
// of the last word. The words are those of the command line up to the cursor, beginning with the
// program.
//
//   VALUE<tab>EXPLANATION
//   :files                 the shell adds names of files
#pragma once

#include "programs/ferry/options.h"

// `commands` are those of ferry.
int complete(const struct subcommand *const *commands, int count, char **words);

// ---- programs/ferry/text/complete_names.c: what exists on this host and in its cluster ----

// The shell completes "--option=VALUE" as one word: all later offers start with the first `length`
// characters of `word`.
void complete_join(const char *word, int length);
// Prints a candidate if it starts with `word`. `explanation` may be NULL.
void complete_offer(const char *word, const char *value, const char *explanation);
void complete_machines(const char *word);
void complete_cluster_machines(const char *word);
void complete_networks(const char *word);
void complete_hosts(const char *word);
// With `all`, also offers the images that can be downloaded.
void complete_images(const char *word, bool all);
