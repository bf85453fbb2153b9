#include "cluster/placement/placement_internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/array.h"

// Returns a copy of `size` bytes, or NULL if there are none. Sets *failed if out of memory.
static void *placement_duplicate(const void *from, size_t size, bool *failed)
{
    void *copy = size ? malloc(size) : NULL;
    *failed |= size && !copy;
    return copy ? memcpy(copy, from, size) : NULL;
}

// ---- words ----

static uint32_t placement_hash(const char *text)
{
    uint32_t h = 2166136261u;
    for (; *text; text++)
        h = (h ^ (uint8_t)*text) * 16777619u;
    return h;
}

static void table_put(struct placement *p, word w)
{
    uint32_t at = placement_hash(p->texts[w]) & (p->table_size - 1);
    while (p->table[at])
        at = (at + 1) & (p->table_size - 1);
    p->table[at] = w;
}

static int grow_words(struct placement *p)
{
    unsigned capacity = p->word_capacity ? 2 * p->word_capacity : 256;
    char **texts = realloc(p->texts, capacity * sizeof(*texts));
    if (!texts)
        return -ENOMEM;
    p->texts = texts;
    word *table = calloc(2 * (size_t)capacity, sizeof(*table));
    if (!table)
        return -ENOMEM;
    free(p->table);
    p->table = table;
    p->table_size = 2 * capacity;
    p->word_capacity = capacity;
    for (word w = 1; w < p->word_count; w++)
        table_put(p, w);
    return 0;
}

static word find_word(const struct placement *p, const char *text)
{
    uint32_t at = placement_hash(text) & (p->table_size - 1);
    for (; p->table[at]; at = (at + 1) & (p->table_size - 1))
        if (strcmp(p->texts[p->table[at]], text) == 0)
            return p->table[at];
    return 0;
}

// Returns the number of a word, and adds it if it is new. Returns 0 for NULL. Sets *rc to -ENOMEM
// on an error.
static word intern(struct placement *p, const char *text, int *rc)
{
    if (!text || *rc < 0)
        return 0;
    word w = find_word(p, text);
    if (w)
        return w;
    if (p->word_count == p->word_capacity)
        *rc = grow_words(p);
    char *copy = *rc < 0 ? NULL : strdup(text);
    if (!copy) {
        *rc = -ENOMEM;
        return 0;
    }
    w = p->word_count++;
    p->texts[w] = copy;
    table_put(p, w);
    return w;
}

static void intern_all(struct placement *p, placement_names names, struct words *words, int *rc)
{
    unsigned count = 0;
    *words = (struct words){0};
    while (names && names[count])
        count++;
    if (count == 0 || *rc < 0)
        return;
    words->list = calloc(count, sizeof(words->list[0]));
    if (!words->list) {
        *rc = -ENOMEM;
        return;
    }
    for (unsigned i = 0; i < count; i++)
        words->list[i] = intern(p, names[i], rc);
    words->count = count;
}

const char *placement_word_text(const struct placement *p, word w)
{
    return w ? p->texts[w] : "";
}

bool words_have(const struct words *words, word w)
{
    for (unsigned i = 0; i < words->count; i++)
        if (words->list[i] == w)
            return true;
    return false;
}

struct known_space *spaces_find(const struct spaces *spaces, word pool)
{
    for (unsigned i = 0; i < spaces->count; i++)
        if (spaces->list[i].pool == pool)
            return &spaces->list[i];
    return NULL;
}

static void take_spaces(struct placement *p, const struct placement_space *from, unsigned count,
                        struct spaces *to, int *rc)
{
    if (!count || *rc < 0)
        return;
    to->list = calloc(count, sizeof(to->list[0]));
    if (!to->list) {
        *rc = -ENOMEM;
        return;
    }
    for (unsigned i = 0; i < count; i++)
        to->list[i] =
            (struct known_space){.pool = intern(p, from[i].pool, rc), .bytes = from[i].bytes};
    to->count = count;
}

// ---- sorted lists ----

// Finds the index of a name, or where to insert it. The first member of each element is its name.
static unsigned placement_search(void *const *list, unsigned count, const char *name, bool *found)
{
    unsigned low = 0, high = count;
    *found = false;
    while (low < high) {
        unsigned middle = low + (high - low) / 2;
        int order = strcmp(*(char *const *)list[middle], name);
        if (order == 0) {
            *found = true;
            return middle;
        }
        if (order < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static void insert(void **list, unsigned *count, unsigned at, void *thing)
{
    memmove(list + at + 1, list + at, (*count - at) * sizeof(*list));
    list[at] = thing;
    ++*count;
}

struct known_machine *placement_find_machine(const struct placement *p, const char *id)
{
    bool found;
    unsigned at = placement_search((void *const *)p->machines, p->machine_count, id, &found);
    return found ? p->machines[at] : NULL;
}

struct known_host *placement_find_host_named(const struct placement *p, const char *name)
{
    bool found;
    unsigned at = placement_search((void *const *)p->hosts, p->host_count, name, &found);
    return found ? p->hosts[at] : NULL;
}

struct known_host *placement_find_host(const struct placement *p, word name)
{
    return name ? placement_find_host_named(p, p->texts[name]) : NULL;
}

unsigned placement_host_index(const struct placement *p, const struct known_host *h)
{
    bool found;
    return placement_search((void *const *)p->hosts, p->host_count, h->name, &found);
}

unsigned placement_machine_index(const struct placement *p, const struct known_machine *m)
{
    bool found;
    return placement_search((void *const *)p->machines, p->machine_count, m->id, &found);
}

int placement_compare_starts(const struct placement_start *a, const struct placement_start *b)
{
    if (a->priority != b->priority)
        return a->priority > b->priority ? -1 : 1;
    if (a->returns != b->returns)
        return a->returns ? -1 : 1;
    if (a->memory != b->memory)
        return a->memory > b->memory ? -1 : 1;
    return strcmp(a->id, b->id);
}

// ---- shares of hosts ----

static void charge(struct known_host *host, const struct known_machine *m, bool on)
{
    if (!host)
        return;
    uint64_t cpus = (uint64_t)m->cpus * 1000;
    host->cpu_used += on ? cpus : -cpus;
    host->memory_used += on ? m->memory : -m->memory;
}

static bool is_influential(const struct known_machine *m)
{
    return m->rule_count || m->to;
}

struct known_machine *placement_influential(struct placement *p)
{
    struct known_machine **end = &p->influential;
    if (p->knows_influential)
        return p->influential;
    for (unsigned i = 0; i < p->machine_count; i++) {
        if (!is_influential(p->machines[i]))
            continue;
        *end = p->machines[i];
        end = &p->machines[i]->next_influential;
    }
    *end = NULL;
    p->knows_influential = true;
    return p->influential;
}

struct known_machine *placement_link_machines(struct placement *p)
{
    struct known_machine *waiting = NULL;
    for (unsigned i = 0; i < p->host_count; i++)
        p->hosts[i]->first_machine = NULL;
    for (unsigned i = 0; i < p->machine_count; i++) {
        struct known_machine *m = p->machines[i];
        struct known_machine **list = m->at ? &m->at->first_machine : &waiting;
        if (!m->traits.should_run || (m->host && !m->at))
            continue;
        m->next_on_host = *list;
        *list = m;
    }
    return waiting;
}

static void charge_hosts(struct placement *p, const struct known_machine *m, bool on)
{
    charge(m->at, m, on);
    charge(m->to, m, on);
    p->knows_influential = p->knows_influential && !is_influential(m);
}

// Removes the machine's share from its old hosts, and adds it to the current ones.
static void placement_settle(struct placement *p, struct known_machine *m)
{
    charge_hosts(p, m, false);
    m->at = placement_find_host(p, m->host);
    m->to = m->migrating_to == m->host ? NULL : placement_find_host(p, m->migrating_to);
    charge_hosts(p, m, true);
}

struct known_host *placement_destination(const struct placement *p, const struct known_machine *m)
{
    struct known_host *requested = placement_find_host(p, m->requested_to);
    return !m->to && requested != m->at && host_is_usable(requested) ? requested : m->to;
}

void placement_move(struct placement *p, struct known_machine *m, struct known_host *host)
{
    // A machine with rules stays in the list of influential machines, wherever it is.
    const bool keeps_list = p->knows_influential && !m->to;
    m->host = host ? host->word : 0;
    m->migrating_to = 0;
    placement_settle(p, m);
    p->knows_influential = keeps_list;
}

void placement_migrate(struct placement *p, struct known_machine *m, struct known_host *host)
{
    placement_move(p, m, host);
    if (m->replica_on == host->word) // the two hosts swap roles
        m->replica_on = m->disks_on;
    if (m->disks_on)
        m->disks_on = host->word;
}

// ---- hosts ----

static void free_host(struct known_host *h)
{
    if (!h)
        return;
    free(h->labels.list);
    free(h->pools.list);
    free(h->failed_pools.list);
    free(h->nets.list);
    free(h->proofs.list);
    free(h->space.list);
    free(h);
}

static uint64_t scale(uint64_t amount, uint32_t ratio)
{
    return (uint64_t)((unsigned __int128)amount * (ratio ?: 1000) / 1000);
}

static void fill_host(struct placement *p, const struct placement_host *host, struct known_host *h,
                      int *rc)
{
    h->word = intern(p, host->name, rc);
    h->version = host->version;
    h->healthy = host->healthy;
    h->is_last_resort = host->is_last_resort;
    h->draining = host->draining;
    h->cpus = host->cpus;
    h->processor = host->processor;
    h->cpu_capacity = scale((uint64_t)host->cpus * 1000, host->cpu_ratio ?: p->cpu_ratio);
    h->memory_capacity = scale(host->memory, host->memory_ratio);
    h->cpu_id = intern(p, host->cpu_id, rc);
    intern_all(p, host->labels, &h->labels, rc);
    intern_all(p, host->pools, &h->pools, rc);
    intern_all(p, host->failed_pools, &h->failed_pools, rc);
    intern_all(p, host->proofs, &h->proofs, rc);
    intern_all(p, host->nets, &h->nets, rc);
    take_spaces(p, host->space, host->space_count, &h->space, rc);
    h->name = h->word ? p->texts[h->word] : NULL;
}

int placement_set_host(struct placement *p, const struct placement_host *host)
{
    bool found;
    int rc = 0;
    if (!host->name || !host->name[0])
        return -EINVAL;
    struct known_host *h = calloc(1, sizeof(*h));
    if (!h)
        return -ENOMEM;
    fill_host(p, host, h, &rc);
    unsigned at = placement_search((void *const *)p->hosts, p->host_count, host->name, &found);
    if (!found && !rc)
        rc = array_reserve(p->hosts, p->host_count, p->host_capacity);
    if (rc < 0) {
        free_host(h);
        return rc;
    }
    struct known_host *old = found ? p->hosts[at] : NULL;
    if (found)
        p->hosts[at] = h;
    else
        insert((void **)p->hosts, &p->host_count, at, h);
    for (unsigned i = 0; i < p->machine_count; i++)
        if (p->machines[i]->host == h->word || p->machines[i]->migrating_to == h->word)
            placement_settle(p, p->machines[i]);
    free_host(old);
    return 0;
}

const char *placement_host_at(const struct placement *p, unsigned index, uint64_t *version)
{
    if (index >= p->host_count)
        return NULL;
    *version = p->hosts[index]->version;
    return p->hosts[index]->name;
}

// ---- machines ----

static void free_machine(struct known_machine *m)
{
    free(m->labels.list);
    free(m->host_labels.list);
    free(m->pools.list);
    free(m->nets.list);
    free(m->near.list);
    free(m->proofs[0].list);
    free(m->proofs[1].list);
    free(m->avoided.list);
    free(m->copies.list);
    free(m->claims);
    free(m);
}

static void copy_rules(struct placement *p, const struct placement_machine *machine,
                       struct known_machine *m, int *rc)
{
    for (unsigned i = 0; i < machine->rule_count; i++) {
        const struct placement_rule *rule = &machine->rules[i];
        m->rules[i] = (struct known_rule){
            .scope = rule->scope,
            .away = rule->away,
            .strict = rule->strict,
            .weight = rule->weight ? rule->weight : 1,
            .value = intern(p, rule->value, rc),
        };
    }
    m->rule_count = machine->rule_count;
}

static void fill_machine(struct placement *p, const struct placement_machine *machine,
                         struct known_machine *m, int *rc)
{
    bool failed = false;
    m->claim_count = machine->claim_count;
    m->claims = placement_duplicate(machine->claims, m->claim_count * sizeof(*m->claims), &failed);
    if (failed)
        *rc = -ENOMEM;
    m->word = intern(p, machine->id, rc);
    m->host = intern(p, machine->host, rc);
    m->migrating_to = intern(p, machine->migrating_to, rc);
    m->only_on = intern(p, machine->only_on, rc);
    m->name = machine->name ? intern(p, machine->name, rc) : m->word;
    m->requested_to = intern(p, machine->requested_to, rc);
    m->traits = machine->traits;
    m->replica_on = intern(p, machine->storage.replica_on, rc);
    m->disks_on = intern(p, machine->disks_on, rc);
    m->version = machine->version;
    m->cpus = machine->cpus;
    m->memory = machine->memory;
    m->processor = machine->processor;
    m->cpu_id = intern(p, machine->cpu_id, rc);
    intern_all(p, machine->labels, &m->labels, rc);
    intern_all(p, machine->host_labels, &m->host_labels, rc);
    intern_all(p, machine->pools, &m->pools, rc);
    intern_all(p, machine->nets, &m->nets, rc);
    intern_all(p, machine->near, &m->near, rc);
    intern_all(p, machine->avoided, &m->avoided, rc);
    take_spaces(p, machine->copies, machine->copy_count, &m->copies, rc);
    m->storage_on = intern(p, machine->storage.last_host, rc);
    m->tie = intern(p, machine->storage.tie, rc);
    m->is_pinned = machine->storage.is_pinned;
    m->may_try = machine->storage.may_try;
    intern_all(p, machine->storage.proofs[0], &m->proofs[0], rc);
    intern_all(p, machine->storage.proofs[1], &m->proofs[1], rc);
    copy_rules(p, machine, m, rc);
    m->id = m->word ? p->texts[m->word] : NULL;
}

static bool machine_is_valid(const struct placement_machine *machine)
{
    if (!machine->id || !machine->id[0] || machine->rule_count > PLACEMENT_RULES_LIMIT)
        return false;
    for (unsigned i = 0; i < machine->rule_count; i++)
        if (!machine->rules[i].value || machine->rules[i].scope > PLACEMENT_HOST_LABEL)
            return false;
    return true;
}

int placement_set_machine(struct placement *p, const struct placement_machine *machine)
{
    bool found;
    int rc = 0;
    if (!machine_is_valid(machine))
        return -EINVAL;
    struct known_machine *m = calloc(1, sizeof(*m));
    if (!m)
        return -ENOMEM;
    fill_machine(p, machine, m, &rc);
    unsigned at =
        placement_search((void *const *)p->machines, p->machine_count, machine->id, &found);
    if (!found && !rc)
        rc = array_reserve(p->machines, p->machine_count, p->machine_capacity);
    if (rc < 0) {
        free_machine(m);
        return rc;
    }
    if (found) {
        charge_hosts(p, p->machines[at], false);
        free_machine(p->machines[at]);
        p->machines[at] = m;
    } else {
        insert((void **)p->machines, &p->machine_count, at, m);
    }
    placement_settle(p, m);
    return 0;
}

int placement_remove_machine(struct placement *p, const char *id)
{
    bool found;
    unsigned at = placement_search((void *const *)p->machines, p->machine_count, id, &found);
    if (!found)
        return -ENOENT;
    struct known_machine *m = p->machines[at];
    charge_hosts(p, m, false);
    p->machine_count--;
    memmove(p->machines + at, p->machines + at + 1, (p->machine_count - at) * sizeof(void *));
    free_machine(m);
    return 0;
}

int placement_set_machine_host(struct placement *p, const char *id, const char *host,
                               const char *migrating_to)
{
    int rc = 0;
    struct known_machine *m = placement_find_machine(p, id);
    if (!m)
        return -ENOENT;
    word to_host = intern(p, host, &rc), target = intern(p, migrating_to, &rc);
    if (rc < 0)
        return rc;
    m->host = to_host;
    m->migrating_to = target;
    m->version = 0;
    placement_settle(p, m);
    return 0;
}

const char *placement_machine_at(const struct placement *p, unsigned index, uint64_t *version)
{
    if (index >= p->machine_count)
        return NULL;
    *version = p->machines[index]->version;
    return p->machines[index]->id;
}

// ---- life ----

struct placement *placement_create(uint32_t cpu_ratio)
{
    struct placement *p = calloc(1, sizeof(*p));
    if (!p)
        return NULL;
    p->cpu_ratio = cpu_ratio;
    p->word_count = 1; // 0 is none
    if (grow_words(p) < 0) {
        placement_destroy(p);
        return NULL;
    }
    return p;
}

static void placement_own_words(struct words *words, bool *failed)
{
    words->list = placement_duplicate(words->list, words->count * sizeof(*words->list), failed);
}

static void placement_own_spaces(struct spaces *spaces, bool *failed)
{
    spaces->list = placement_duplicate(spaces->list, spaces->count * sizeof(*spaces->list), failed);
}

static void placement_copy_host(struct placement *p, const struct known_host *from, bool *failed)
{
    struct known_host *h = placement_duplicate(from, sizeof(*h), failed);
    if (!h)
        return;
    struct words *lists[] = {&h->labels, &h->pools, &h->failed_pools, &h->nets, &h->proofs};
    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++)
        placement_own_words(lists[i], failed);
    placement_own_spaces(&h->space, failed);
    h->name = p->texts[h->word];
    p->hosts[p->host_count++] = h;
}

static void placement_copy_machine(struct placement *p, const struct known_machine *from,
                                   bool *failed)
{
    struct known_machine *m = placement_duplicate(from, sizeof(*m), failed);
    if (!m)
        return;
    struct words *lists[] = {&m->labels, &m->host_labels, &m->pools,     &m->nets,
                             &m->near,   &m->avoided,     &m->proofs[0], &m->proofs[1]};
    for (size_t i = 0; i < sizeof(lists) / sizeof(lists[0]); i++)
        placement_own_words(lists[i], failed);
    placement_own_spaces(&m->copies, failed);
    m->claims = placement_duplicate(m->claims, m->claim_count * sizeof(*m->claims), failed);
    m->id = p->texts[m->word];
    m->at = m->at ? placement_find_host(p, m->host) : NULL;
    m->to = m->to ? placement_find_host(p, m->migrating_to) : NULL;
    m->left = NULL;
    p->machines[p->machine_count++] = m;
}

struct placement *placement_copy(const struct placement *from)
{
    struct placement *p = calloc(1, sizeof(*p));
    if (!p)
        return NULL;
    *p = (struct placement){
        .cpu_ratio = from->cpu_ratio,
        .hosts = calloc(from->host_count + 1, sizeof(void *)),
        .host_capacity = from->host_count + 1,
        .machines = calloc(from->machine_count + 1, sizeof(void *)),
        .machine_capacity = from->machine_count + 1,
        .texts = calloc(from->word_capacity, sizeof(*p->texts)),
        .word_count = 1,
        .word_capacity = from->word_capacity,
        .table_size = from->table_size,
    };
    bool failed = !p->hosts || !p->machines || !p->texts;
    p->table = placement_duplicate(from->table, from->table_size * sizeof(*p->table), &failed);
    for (; !failed && p->word_count < from->word_count; p->word_count++) {
        const char *text = from->texts[p->word_count];
        p->texts[p->word_count] = placement_duplicate(text, strlen(text) + 1, &failed);
    }
    for (unsigned i = 0; !failed && i < from->host_count; i++)
        placement_copy_host(p, from->hosts[i], &failed);
    for (unsigned i = 0; !failed && i < from->machine_count; i++)
        placement_copy_machine(p, from->machines[i], &failed);
    if (!failed)
        return p;
    placement_destroy(p);
    return NULL;
}

void placement_destroy(struct placement *p)
{
    if (!p)
        return;
    for (unsigned i = 0; i < p->host_count; i++)
        free_host(p->hosts[i]);
    for (unsigned i = 0; i < p->machine_count; i++)
        free_machine(p->machines[i]);
    for (word w = 1; w < p->word_count; w++)
        free(p->texts[w]);
    free(p->hosts);
    free(p->machines);
    free(p->texts);
    free(p->table);
    free(p);
}
