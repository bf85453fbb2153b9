#include "tests/lib/defects/mutant.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum mutant active_mutant;

const struct mutant_text mutant_texts[MUTANT_COUNT] = {[MUTANT_NONE] = {"", "NONE", "", ""},
#define MUTANT_TEXT(part, name, rule, what) [MUTANT_##name] = {#part, #name, rule, what},
                                                       MUTANT_LIST(MUTANT_TEXT)
#undef MUTANT_TEXT
};

enum mutant mutant_named(const char *name)
{
    int i = MUTANT_COUNT - 1;
    while (i > 0 && strcmp(mutant_texts[i].name, name) != 0)
        i--;
    return (enum mutant)i;
}

// A constructor, because the main() of ferry and ferryd knows nothing of mutants.
__attribute__((constructor)) static void mutant_choose(void)
{
    const char *name = getenv("FERRY_MUTANT");
    if (!name)
        return;
    active_mutant = mutant_named(name);
    if (active_mutant != MUTANT_NONE)
        return;
    fprintf(stderr, "FERRY_MUTANT: there is no mutant '%s'\n", name);
    exit(2);
}
