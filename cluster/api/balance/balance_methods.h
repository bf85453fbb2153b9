// The rows of cluster/api/method_table.h for balancing.
// clang-format off
{"cluster.balance_plan", METHOD(api_cluster_balance), API_VIEWER, .slow = true,
 .verb = "GET", .path = "/v1/cluster/balance",
 .summary = "Plans migrations to relieve overloaded hosts, without changing anything.",
 PARAMS(REFILL), RESULT(BALANCE_PLAN)},
{"cluster.balance", METHOD(api_cluster_balance), API_OPERATOR, API_MEMBERS_ONLY, .slow = true,
 .several_steps = true, .verb = "POST", .path = "/v1/cluster/balance",
 .summary = "Creates a balancing plan and requests its migrations. `vm.show` shows when they are done. Fails with `changed` if a machine in the plan was modified concurrently.",
 PARAMS(REFILL), RESULT(BALANCE_PLAN)},
    // clang-format on
