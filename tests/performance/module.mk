# Load generators of the benchmarks.

NGHTTP2_LIBS := $(shell pkg-config --libs libnghttp2 2>/dev/null)

$(B)/performance/store_load: $(B)/obj/tests/performance/store_load.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS) $(NGHTTP2_LIBS)

-include $(B)/obj/tests/performance/store_load.d

# Hosts whose machines have no processes (idle_cluster.sh, tests/cluster/test_many_hosts.sh).
cluster-tests: $(B)/performance/simulated_hosts
$(B)/performance/simulated_hosts: $(B)/obj/tests/performance/simulated_hosts.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)

-include $(B)/obj/tests/performance/simulated_hosts.d

# Arrivals at a simulated cluster, and a day of load (docs/internals/placement.md).
$(B)/performance/placement_sim $(B)/performance/balance_sim: $(B)/performance/%: $(B)/obj/tests/performance/%.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)
placement-sim: $(B)/performance/placement_sim $(B)/performance/balance_sim

-include $(B)/obj/tests/performance/placement_sim.d $(B)/obj/tests/performance/balance_sim.d
.PHONY: placement-sim

# What the kernel alone takes (docs/internals/kvm.md).
$(B)/performance/kernel_floor: $(B)/obj/tests/performance/kernel_floor.o
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^

-include $(B)/obj/tests/performance/kernel_floor.d

# What cases need besides ferry, by the beginning of their names. CASE is a name or a pattern, as store-*.
BENCH_simulator := sim
BENCH_placement := placement-sim
BENCH_cluster := cluster-tests $(B)/performance/store_load
BENCH_store := cluster-tests $(B)/performance/store_load
BENCH_image := linux
BENCH_linux := linux
BENCH_user := $(B)/tests/machine/devices/user_wire
BENCH_GROUPS := user image linux simulator placement cluster store
# Empty if the run needs everything.
BENCH_PATTERN = $(filter-out published,$(CASE))
BENCH_PROGRAMS = all stand-in $(foreach group,$(BENCH_GROUPS),$(if $(filter $(group)%,$(or $(BENCH_PATTERN),$(group))),$(BENCH_$(group))))
bench: setup-bench
	@$(MAKE) $(PARALLEL) $(BENCH_PROGRAMS)
	@tests/performance/run $(if $(CASE),--only '$(CASE)')
.PHONY: bench
