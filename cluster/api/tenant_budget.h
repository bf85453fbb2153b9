// Limits how often a tenant changes the cluster, and how many bytes it writes. Each member of the
// store keeps old versions of records in memory, and each change has an entry in the audit. So
// without a budget, one machine that is changed again and again would fill both.
//
// Each ferryd counts the requests that it serves. Any thread may call these functions.
#pragma once

#include <pthread.h>
#include <stdint.h>

#include "base/error.h"

enum {
    BUDGET_CHANGES_RATE = 2, // per second
    BUDGET_CHANGES_BURST = 500,
    BUDGET_BYTES_RATE = 8 << 10, // per second
    BUDGET_BYTES_BURST = 16 << 20,
};

struct tenant_budgets {
    pthread_mutex_t lock; // guards the list
    struct tenant_budget *first;
};

void tenant_budgets_init(struct tenant_budgets *budgets);
void tenant_budgets_free(struct tenant_budgets *budgets);

// Whether the tenant may start a change at `now_ns` (CLOCK_MONOTONIC). "" has no limit. Returns 0,
// -ENOMEM, or -EDQUOT with the code "busy" and a message that says how long to wait.
int tenant_budget_check(struct tenant_budgets *budgets, const char *tenant, uint64_t now_ns,
                        struct error *err);
// Charges what a tenant has written after tenant_budget_check(). The budget may become negative.
void tenant_budget_charge(struct tenant_budgets *budgets, const char *tenant, unsigned changes,
                          uint64_t bytes);
