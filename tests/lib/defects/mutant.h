// Mutants: variants of the code that each break one rule. They prove that the tests notice.
//
// tests/lib/defects/*.edits describe them. apply.py puts them into copies of the sources, so the
// product's own code contains none of this. Test programs and copies of ferry and ferryd are built
// from these copies. FERRY_MUTANT=NAME in the environment switches one mutant on.
#pragma once

#include "tests/lib/defects/mutant_list.h"

enum mutant {
    MUTANT_NONE,
#define MUTANT_ENUM(part, name, rule, what) MUTANT_##name,
    MUTANT_LIST(MUTANT_ENUM)
#undef MUTANT_ENUM
        MUTANT_COUNT
};

struct mutant_text {
    const char *part; // the name of its file without ".edits"
    const char *name, *rule, *what;
};

extern enum mutant active_mutant;
extern const struct mutant_text mutant_texts[MUTANT_COUNT];

#define IS_MUTANT(name) (active_mutant == MUTANT_##name)

// Returns MUTANT_NONE if there is no such mutant.
enum mutant mutant_named(const char *name);
