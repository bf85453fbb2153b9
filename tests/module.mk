# How the tests are built and run; `make test` prints TAP of each test program through tests/run.

UNIT_SRCS := $(sort $(shell find $(wildcard tests/unit) -name 'test_*.c'))
UNIT_BINS := $(UNIT_SRCS:%.c=$(B)/%)
# Files beside them that several tests share.
UNIT_HELPERS := $(sort $(filter-out $(UNIT_SRCS),$(wildcard tests/unit/*.c)))
UNIT_HELPER_OBJS := $(UNIT_HELPERS:%.c=$(B)/obj/%.o)
FUZZ_SRCS := $(sort $(wildcard tests/fuzz/fuzz_*.c))
FUZZ_BINS := $(FUZZ_SRCS:%.c=$(BUILD_ROOT)/fuzz/%)

CHECK_CFLAGS := $(shell pkg-config --cflags check 2>/dev/null)
CHECK_LIBS := $(shell pkg-config --libs check 2>/dev/null) -Wl,--wrap=_mark_point

$(B)/obj/tests/unit/%.o: CPPFLAGS += $(CHECK_CFLAGS)

$(B)/libunit.a: $(UNIT_HELPER_OBJS)
	@rm -f $@
	$(Q)ar rcs $@ $^

# Fakes that answer for parts of the library are linked as objects, before it.
UNIT_MIGRATE_FAKES := $(B)/obj/tests/unit/migrate/fake_sides.o
$(filter $(B)/tests/unit/test_migrate%,$(UNIT_BINS)): $(UNIT_MIGRATE_FAKES)

# Parts of the command line, which isn't in the library.
$(B)/tests/unit/test_snapshot_tree: LDLIBS += -Wl,--wrap=file_range_write,--wrap=file_range_zero,--wrap=fsync
$(B)/tests/unit/test_start_phases: $(addprefix $(B)/obj/cli/text/,start_phases.o guest_text.o style.o)
$(B)/tests/unit/test_event_text: $(addprefix $(B)/obj/cli/text/,event_text.o output.o table.o style.o)
$(B)/tests/unit/test_guest_text: $(addprefix $(B)/obj/cli/text/,guest_text.o style.o)

$(UNIT_BINS): $(B)/%: $(B)/obj/%.o $(B)/libunit.a $(B)/libferry.a
	@mkdir -p $(@D)
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^) $(CHECK_LIBS) $(LDLIBS)

unit: $(UNIT_BINS) $(addprefix $(B)/defects/tests/unit/,test_wal test_store)

ifeq ($(FLAVOUR),fuzz)
FUZZ_LINKED := $(FUZZ_SRCS:%.c=$(B)/%)
$(FUZZ_LINKED): $(B)/%: $(B)/obj/%.o $(B)/libunit.a $(B)/libferry.a
	@mkdir -p $(@D)
	$(Q)$(CC) $(LDFLAGS_fuzz) -o $@ $^ $(LDLIBS)
fuzz: $(FUZZ_LINKED)
else
fuzz:
	@$(MAKE) $(PARALLEL) FLAVOUR=fuzz fuzz
endif

-include $(UNIT_HELPER_OBJS:.o=.d) $(UNIT_MIGRATE_FAKES:.o=.d)
-include $(UNIT_SRCS:%.c=$(B)/obj/%.d) $(FUZZ_SRCS:%.c=$(B)/obj/%.d)
# What scripts of tests/cli preload or run.
CLI_TEST_PROGRAMS := $(B)/tests/cli/stop_before_run.so $(B)/tests/cli/fail_call.so $(B)/tests/cli/escape.so
$(CLI_TEST_PROGRAMS): $(B)/%.so: %.c
	@mkdir -p $(@D)
	@echo "CC   $< (shared)"
	$(Q)$(CC) $(STD) $(WARN) -O1 -g -fPIC -shared -o $@ $< -ldl
CLI_TEST_PROGRAMS += $(B)/tests/migrate/find_in_memory
$(B)/tests/migrate/find_in_memory: tests/migrate/find_in_memory.c
	@mkdir -p $(@D)
	@echo "CC   $<"
	$(Q)$(CC) $(STD) $(WARN) -O2 -g -o $@ $<
# Programs that use ferry's library.
LIBRARY_TEST_PROGRAMS := $(B)/tests/migrate/registers $(B)/tests/devices/user_wire
$(LIBRARY_TEST_PROGRAMS): $(B)/%: $(B)/obj/%.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)
-include $(LIBRARY_TEST_PROGRAMS:$(B)/%=$(B)/obj/%.d)

cli-tests: $(CLI_TEST_PROGRAMS) $(LIBRARY_TEST_PROGRAMS)

# What tests/run needs. It builds the flavours with sanitizers itself, while other jobs wait.
test-programs: all linux unit lab-tests cluster-tests sim defects cli-tests page-if-possible

test: setup-test
	@$(MAKE) $(PARALLEL) test-programs
	@tests/run

soak: setup-soak
	@$(MAKE) $(PARALLEL) test-programs
	@tests/run --soak

# What cases need besides ferry, by the beginning of their names. CASE is a name or a pattern, as store-*.
BENCH_simulator := sim
BENCH_placement := placement-sim
BENCH_cluster := cluster-tests $(B)/tests/bench/store_load
BENCH_store := cluster-tests $(B)/tests/bench/store_load
BENCH_migrate := $(B)/tests/compare/libvirt_machine
BENCH_image := linux
BENCH_GROUPS := image simulator placement cluster store migrate
bench: setup-bench
	@$(MAKE) $(PARALLEL) all $(foreach group,$(BENCH_GROUPS),$(if $(or $(if $(CASE),,all),$(filter $(group)%,$(CASE))),$(BENCH_$(group))))
	@tests/bench/run $(if $(CASE),--only '$(CASE)')

.PHONY: unit fuzz cli-tests test-programs test soak bench
