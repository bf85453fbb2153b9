#include "cluster/api/web/turns.h"

#include <assert.h>
#include <string.h>

unsigned turns_of(const struct turns *turns, const char *caller)
{
    unsigned count = 0;
    for (unsigned i = 0; i < turns->count; i++)
        count += strcmp(turns->running[i]->caller, caller) == 0;
    return count;
}

bool turns_allow(const struct turns *turns, const struct turn *turn)
{
    unsigned slow = 0, own = 0, own_slow = 0;
    for (unsigned i = 0; i < turns->count; i++) {
        const struct turn *one = turns->running[i];
        bool same = strcmp(one->caller, turn->caller) == 0;
        slow += one->slow;
        own += same;
        own_slow += same && one->slow;
    }
    return turns->count < TURNS && own < TURNS / 2 &&
           (!turn->slow || (slow < TURNS_SLOW && own_slow < TURNS_SLOW / 2));
}

void turns_begin(struct turns *turns, const struct turn *turn)
{
    assert(turns->count < TURNS);
    turns->running[turns->count++] = turn;
}

void turns_end(struct turns *turns, const struct turn *turn)
{
    unsigned i = 0;
    while (i < turns->count && turns->running[i] != turn)
        i++;
    if (i < turns->count)
        turns->running[i] = turns->running[--turns->count];
}
