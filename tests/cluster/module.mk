# Programs for tests with real members; the tests themselves are tests/cluster/test_*.sh.

CLUSTER_TEST_PROGRAMS := $(B)/tests/cluster/history $(B)/tests/cluster/faulty_disk $(B)/tests/cluster/trace_check \
    $(B)/tests/cluster/proxy $(B)/tests/cluster/store_conformance

$(B)/tests/cluster/history: $(B)/obj/tests/cluster/history.o $(B)/obj/tests/sim/linearize.o \
    $(B)/obj/tests/sim/events.o
$(B)/tests/cluster/faulty_disk: $(B)/obj/tests/cluster/faulty_disk.o
$(B)/tests/cluster/trace_check: $(B)/obj/tests/cluster/trace_check.o
$(B)/tests/cluster/proxy: $(B)/obj/tests/cluster/proxy.o
$(B)/tests/cluster/store_conformance: $(B)/obj/tests/cluster/store_conformance.o
$(CLUSTER_TEST_PROGRAMS): $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(B)/libferry.a $(LDLIBS)

cluster-tests: $(CLUSTER_TEST_PROGRAMS) $(B)/ferry $(B)/ferryd

-include $(CLUSTER_TEST_PROGRAMS:$(B)/%=$(B)/obj/%.d)
.PHONY: cluster-tests

# Three hosts in namespaces, a machine that migrates, a host that is lost; ends by itself. In the lab where KVM is missing.
# STAND_IN=HOST runs it with the stand-in for KVM, as that recorded host.
DEMOS = tests/cluster/demo.sh && tests/cluster/replica_demo.sh
demo: setup-demo
	@$(MAKE) $(PARALLEL) $(B)/ferry $(B)/ferryd $(B)/guest/testguest.elf cluster-tests
	@if [ -n "$(STAND_IN)" ] || scripts/kvm-can test-guest; then exec sh -c "$(DEMOS)"; fi; \
	if [ -t 0 ] && [ -t 1 ]; then terminal=--shell; fi; \
	echo "KVM isn't usable on this host, so the demo will run in the lab, an emulated KVM host. This takes a few minutes."; \
	echo "For a faster demo that uses the test suite's KVM stand-in, run: make demo STAND_IN=generic"; \
	scripts/setup lab && exec scripts/lab $$terminal --memory 4G -- sh -c "$(DEMOS)"

demo-images: setup-demo
	@$(MAKE) $(PARALLEL) $(B)/ferry $(B)/ferryd
	@tests/cluster/images_demo.sh
.PHONY: demo demo-images
