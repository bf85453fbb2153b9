#include "cluster/api/tenant_budget.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/token_bucket.h"

struct tenant_budget {
    struct tenant_budget *next;
    struct token_bucket changes, bytes;
    char tenant[];
};

void tenant_budgets_init(struct tenant_budgets *budgets)
{
    budgets->first = NULL;
    pthread_mutex_init(&budgets->lock, NULL);
}

void tenant_budgets_free(struct tenant_budgets *budgets)
{
    for (struct tenant_budget *budget; (budget = budgets->first); free(budget))
        budgets->first = budget->next;
    pthread_mutex_destroy(&budgets->lock);
}

static struct tenant_budget *tenant_budget_find(struct tenant_budgets *budgets, const char *tenant)
{
    struct tenant_budget *budget = budgets->first;
    while (budget && strcmp(budget->tenant, tenant) != 0)
        budget = budget->next;
    return budget;
}

static struct tenant_budget *tenant_budget_add(struct tenant_budgets *budgets, const char *tenant,
                                               uint64_t now_ns)
{
    struct tenant_budget *budget = calloc(1, sizeof(*budget) + strlen(tenant) + 1);
    if (!budget)
        return NULL;
    strcpy(budget->tenant, tenant);
    token_bucket_set(&budget->changes, BUDGET_CHANGES_RATE, BUDGET_CHANGES_BURST, now_ns);
    token_bucket_set(&budget->bytes, BUDGET_BYTES_RATE, BUDGET_BYTES_BURST, now_ns);
    budget->next = budgets->first;
    budgets->first = budget;
    return budget;
}

static int tenant_budget_refuse(const char *tenant, const char *what,
                                const struct token_bucket *bucket, struct error *err)
{
    return error_refuse(err, "busy", EDQUOT,
                        "rate limit exceeded for tenant '%s' (%s). Try again in %" PRIu64 " s",
                        tenant, what, (uint64_t)(token_bucket_wait_ns(bucket) / NSEC_PER_SEC + 1));
}

int tenant_budget_check(struct tenant_budgets *budgets, const char *tenant, uint64_t now_ns,
                        struct error *err)
{
    int r = 0;
    if (!tenant[0])
        return 0;
    pthread_mutex_lock(&budgets->lock);
    struct tenant_budget *budget = tenant_budget_find(budgets, tenant);
    if (!budget)
        budget = tenant_budget_add(budgets, tenant, now_ns);
    if (!budget)
        r = error_set(err, ENOMEM, "out of memory");
    else if (!token_bucket_allows(&budget->bytes, now_ns))
        r = tenant_budget_refuse(tenant, "too much data written", &budget->bytes, err);
    else if (!token_bucket_allows(&budget->changes, now_ns))
        r = tenant_budget_refuse(tenant, "too many changes", &budget->changes, err);
    pthread_mutex_unlock(&budgets->lock);
    return r;
}

void tenant_budget_charge(struct tenant_budgets *budgets, const char *tenant, unsigned changes,
                          uint64_t bytes)
{
    if (!tenant[0])
        return;
    pthread_mutex_lock(&budgets->lock);
    struct tenant_budget *budget = tenant_budget_find(budgets, tenant);
    if (budget) {
        token_bucket_take(&budget->changes, changes);
        token_bucket_take(&budget->bytes, bytes);
    }
    pthread_mutex_unlock(&budgets->lock);
}
