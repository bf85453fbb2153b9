// Facts: what a host reports about itself in addition to CPUs and memory. They are in the `facts`
// of its record, a JSON object.
//
//   labels, nets     lists of words
//   pools            list of {name, path, shared, type, size, free} (host/pools/pools.h);
//                    `POOL:FILE` in a configuration is FILE below path
//   directories      list of {role, path, read_only}: what clients may name (path_policy.h)
//   clusters         names of the other clusters to which its machines can migrate
//   orphan           the UUID of one of the machines that have a process but no record, if any
//   cpu_level, cpu_features, cpu_id   with the names of Linux and the x86-64 psABI
//   cpu_model        the host's best model for migration (vmm/cpu/cpu_host.h); "" without KVM
//   cpu_ratio, memory_ratio           overcommit in thousandths; default: the cluster's
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

enum { FACTS_WORDS_LIMIT = 64, FACTS_WORD_SIZE = 64 };

// Strings of a JSON array, as a list that ends with NULL. The array owns the strings.
struct word_list {
    const char **list; // NULL: none
};

// Ignores elements that aren't strings. `array` may be NULL. Returns 0 or -ENOMEM.
int word_list_take(struct word_list *words, const json_t *array);
void word_list_free(struct word_list *words);
// Whether the text has 1 to 63 printable characters, without commas and blanks.
bool word_is_valid(const char *text);
// Checks for a list of at most FACTS_WORDS_LIMIT valid words. `what` is its name in errors.
int word_list_check(const json_t *array, const char *what, struct error *err);

// Add the values of --host-label, --host-net and --host-pool NAME=TYPE:WHERE[,local] to `facts`.
int facts_add_label(json_t *facts, const char *text, struct error *err);
int facts_add_net(json_t *facts, const char *text, struct error *err);
int facts_add_pool(json_t *facts, const char *text, struct error *err);
// Stores "1.5" as 1500.
int facts_set_ratio(json_t *facts, const char *key, const char *text, struct error *err);
// Adds the CPU's level, features and model as KVM offers them, and its ID. A host without KVM
// reports the features of /proc/cpuinfo.
int facts_add_cpu(json_t *facts, struct error *err);

// Replaces POOL:FILE by its path on the host with these facts. Plain paths stay as they are.
int facts_resolve(const json_t *facts, const char *path, char out[PATH_MAX], struct error *err);
// Finds the pool of "POOL:FILE". NULL if the host has none of that name, or for a plain path.
const json_t *facts_find_pool(const json_t *facts, const char *path);
// Whether disks can be copied into and out of this pool when their machine migrates: it is a local
// directory. `pool` may be NULL.
bool facts_pool_has_copies(const json_t *pool);
struct machine_config;
// Lists the volumes that must be made before the machine's start, as {pool, name, size, index of
// the disk}. `disks` has one bit for each disk that the machine hasn't used yet. Returns a new
// array.
json_t *facts_list_volumes(const json_t *facts, const struct machine_config *config,
                           uint32_t disks);
// Appends `value` to the list `key`, and takes ownership of it. Fails if the list is full.
int facts_append(json_t *facts, const char *key, json_t *value, struct error *err);
