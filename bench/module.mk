# Load generators of the benchmarks.

NGHTTP2_LIBS := $(shell pkg-config --libs libnghttp2 2>/dev/null)

$(B)/bench/store_load: $(B)/obj/bench/store_load.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS) $(NGHTTP2_LIBS)

-include $(B)/obj/bench/store_load.d

# Hosts whose machines have no processes (idle_cluster.sh, tests/cluster/test_many_hosts.sh).
cluster-tests: $(B)/bench/simulated_hosts
$(B)/bench/simulated_hosts: $(B)/obj/bench/simulated_hosts.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)

-include $(B)/obj/bench/simulated_hosts.d

# Arrivals at a simulated cluster, and a day of load (docs/internals/placement.md).
$(B)/bench/placement_sim $(B)/bench/balance_sim: $(B)/bench/%: $(B)/obj/bench/%.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)
placement-sim: $(B)/bench/placement_sim $(B)/bench/balance_sim

-include $(B)/obj/bench/placement_sim.d $(B)/obj/bench/balance_sim.d
.PHONY: placement-sim

# What the kernel alone takes (docs/reference/all-figures.md).
$(B)/bench/kernel_floor: $(B)/obj/bench/kernel_floor.o
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^

-include $(B)/obj/bench/kernel_floor.d

# What cases need besides ferry, by the beginning of their names. CASE is a name or a pattern, as store-*.
BENCH_simulator := sim
BENCH_placement := placement-sim
BENCH_cluster := cluster-tests $(B)/bench/store_load
BENCH_store := cluster-tests $(B)/bench/store_load
BENCH_migrate := $(B)/bench/libvirt/libvirt_machine
BENCH_image := linux
BENCH_backup := stand-in
BENCH_GROUPS := backup image simulator placement cluster store migrate
bench: setup-bench
	@$(MAKE) $(PARALLEL) all $(foreach group,$(BENCH_GROUPS),$(if $(or $(if $(CASE),,all),$(filter $(group)%,$(CASE))),$(BENCH_$(group))))
	@bench/run $(if $(CASE),--only '$(CASE)')
.PHONY: bench
