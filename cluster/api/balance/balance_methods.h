// The rows of cluster/api/method_table.h for balancing.
// clang-format off
{"cluster.balance_plan", METHOD(api_cluster_balance), API_VIEWER, .slow = true,
 .verb = "GET", .path = "/v1/cluster/balance",
 .summary = "Plans which machines should migrate because guests suffer, and changes nothing.",
 PARAMS(REFILL), RESULT(BALANCE_PLAN)},
{"cluster.balance", METHOD(api_cluster_balance), API_OPERATOR, API_MEMBERS_ONLY, .slow = true,
 .several_steps = true, .verb = "POST", .path = "/v1/cluster/balance",
 .summary = "Makes such a plan, and requests its migrations. `vm.show` shows when they are done. "
            "Fails with `changed` if a machine of the plan has changed meanwhile.",
 PARAMS(REFILL), RESULT(BALANCE_PLAN)},
    // clang-format on
