# Load generators of the benchmarks.

NGHTTP2_LIBS := $(shell pkg-config --libs libnghttp2 2>/dev/null)

$(B)/tests/bench/store_load: $(B)/obj/tests/bench/store_load.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS) $(NGHTTP2_LIBS)

-include $(B)/obj/tests/bench/store_load.d

# Hosts whose machines have no processes (idle_cluster.sh, tests/cluster/test_many_hosts.sh).
cluster-tests: $(B)/tests/bench/simulated_hosts
$(B)/tests/bench/simulated_hosts: $(B)/obj/tests/bench/simulated_hosts.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)

-include $(B)/obj/tests/bench/simulated_hosts.d

# Arrivals at a simulated cluster (docs/internals/placement.md).
$(B)/tests/bench/placement_sim: $(B)/obj/tests/bench/placement_sim.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)
placement-sim: $(B)/tests/bench/placement_sim

-include $(B)/obj/tests/bench/placement_sim.d
.PHONY: placement-sim

# What the kernel alone takes (docs/reference/benchmarks.md).
$(B)/tests/bench/kernel_floor: $(B)/obj/tests/bench/kernel_floor.o
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^

-include $(B)/obj/tests/bench/kernel_floor.d
