# How the tests are built and run: docs/internals/testing.md.

UNIT_SRCS := $(sort $(shell find $(wildcard tests/unit) -name 'test_*.c'))
UNIT_BINS := $(UNIT_SRCS:%.c=$(B)/%)
# Files beside them that several tests share.
UNIT_HELPERS := $(sort $(filter-out $(UNIT_SRCS),$(wildcard tests/unit/*.c)))
UNIT_HELPER_OBJS := $(UNIT_HELPERS:%.c=$(B)/obj/%.o)
FUZZ_SRCS := $(sort $(wildcard tests/fuzz/fuzz_*.c))
FUZZ_BINS := $(FUZZ_SRCS:%.c=$(B)/%)

CHECK_CFLAGS := $(shell pkg-config --cflags check 2>/dev/null)
CHECK_LIBS := $(shell pkg-config --libs check 2>/dev/null) -Wl,--wrap=_mark_point

$(B)/obj/tests/unit/%.o: ALL_CPPFLAGS += $(CHECK_CFLAGS)
# The tests' own code compiles in half the time so. The library that they test is the product's.
$(UNIT_SRCS:%.c=$(B)/obj/%.o): CFLAGS_release += -Og -g1 -Wno-format-truncation

$(B)/libunit.a: $(UNIT_HELPER_OBJS)
	@rm -f $@
	$(Q)ar rcs $@ $^

# Fakes that answer for parts of the library are linked as objects, before it.
UNIT_MIGRATE_FAKES := $(B)/obj/tests/unit/migrate/fake_sides.o
$(filter $(B)/tests/unit/test_migrate%,$(UNIT_BINS)): $(UNIT_MIGRATE_FAKES)

$(B)/tests/unit/test_image_fetch $(B)/defects/tests/unit/test_image_fetch: LDLIBS += -Wl,--wrap=fsync,--wrap=image_wire_dial \
    -Wl,--wrap=image_wire_send,--wrap=image_wire_receive,--wrap=image_records_visit,--wrap=image_context_write_copy

$(B)/tests/unit/test_user_filter: LDLIBS += -Wl,--wrap=host_addresses_have,--wrap=user_dns_ask,--wrap=user_socket_connect
$(B)/tests/unit/test_user_links $(B)/tests/fuzz/fuzz_user_net: LDLIBS += -Wl,--wrap=user_socket_connect
$(B)/tests/fuzz/fuzz_user_net: LDLIBS += -Wl,--wrap=__sanitizer_cov_8bit_counters_init
$(B)/tests/unit/test_backup_retention: LDLIBS += -Wl,--wrap=backup_open_for_writing,--wrap=backup_select \
    -Wl,--wrap=backup_check_file,--wrap=backup_route_open,--wrap=backup_route_run_restic
$(B)/tests/unit/test_machine_changes: LDLIBS += -Wl,--wrap=machine_devices_find_disk,--wrap=virtio_blk_set_change_map \
    -Wl,--wrap=virtio_blk_errors,--wrap=machine_lease_holds,--wrap=machine_disk_open_server
$(B)/tests/unit/test_replica_files: LDLIBS += -Wl,--wrap=fsync,--wrap=fdatasync
$(B)/tests/unit/test_resize_races: LDLIBS += -Wl,--wrap=record_client_read,--wrap=record_client_read_machine \
    -Wl,--wrap=record_client_get,--wrap=record_client_commit,--wrap=api_resize_await,--wrap=api_restart_try \
    -Wl,--wrap=named_files_check,--wrap=tenant_budget_charge
$(B)/tests/unit/test_api_rights: LDLIBS += -Wl,--wrap=record_client_list,--wrap=api_reserve,--wrap=addressing_follow \
    -Wl,--wrap=api_all_begin,--wrap=api_all_end,--wrap=api_read,--wrap=record_client_commit

# Parts of the command line, which isn't in the library.
$(B)/tests/unit/test_snapshot_tree: LDLIBS += -Wl,--wrap=file_range_write,--wrap=file_range_zero,--wrap=fsync
$(B)/tests/unit/test_device_migration: LDLIBS += -Wl,--wrap=clock_gettime,--wrap=timerfd_create,--wrap=timerfd_settime
$(B)/tests/unit/test_start_phases: $(addprefix $(B)/obj/programs/ferry/text/,start_phases.o guest_text.o status_line.o style.o)
$(B)/tests/unit/test_event_text: $(addprefix $(B)/obj/programs/ferry/text/,event_text.o output.o table.o style.o)
$(B)/tests/unit/test_guest_text: $(addprefix $(B)/obj/programs/ferry/text/,guest_text.o style.o)

$(UNIT_BINS): $(B)/%: $(B)/obj/%.o $(B)/obj/tests/lib/helper_entry.o $(B)/libunit.a $(B)/libferry.a
	@mkdir -p $(@D)
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^) $(CHECK_LIBS) $(LDLIBS)

unit: $(UNIT_BINS)

ifeq ($(FLAVOUR),asan)
$(FUZZ_BINS): $(B)/%: $(B)/obj/%.o $(B)/obj/tests/lib/helper_entry.o $(B)/libunit.a $(B)/libferry.a
	@mkdir -p $(@D)
	$(Q)$(CC) $(LDFLAGS_asan) -fsanitize=fuzzer -o $@ $^ $(LDLIBS)
fuzz: $(FUZZ_BINS)
else
fuzz:
	@$(MAKE) $(PARALLEL) FLAVOUR=asan fuzz
endif

-include $(UNIT_HELPER_OBJS:.o=.d) $(UNIT_MIGRATE_FAKES:.o=.d)
-include $(UNIT_SRCS:%.c=$(B)/obj/%.d) $(FUZZ_SRCS:%.c=$(B)/obj/%.d)
# What scripts of tests/machine/cli preload or run.
CLI_TEST_PROGRAMS := $(B)/tests/machine/cli/stop_before_run.so $(B)/tests/machine/cli/fail_call.so $(B)/tests/machine/cli/escape.so
CLI_TEST_PROGRAMS += $(B)/tests/machine/migrate/hold_flush.so
CLI_TEST_PROGRAMS += $(B)/tests/machine/disks/kill_at_step.so $(B)/tests/machine/disks/refuse_holes.so
$(CLI_TEST_PROGRAMS): $(B)/%.so: %.c
	@mkdir -p $(@D)
	@echo "CC   $< (shared)"
	$(Q)$(CC) $(STD) $(WARN) -O1 -g -fPIC -shared -o $@ $< -ldl
CLI_TEST_TOOLS := $(B)/tests/machine/migrate/find_in_memory $(B)/tests/machine/sweep/disturb
CLI_TEST_PROGRAMS += $(CLI_TEST_TOOLS)
$(CLI_TEST_TOOLS): $(B)/%: %.c
	@mkdir -p $(@D)
	@echo "CC   $<"
	$(Q)$(CC) $(STD) $(WARN) -O2 -g -o $@ $<
# Programs that use ferry's library.
LIBRARY_TEST_PROGRAMS := $(B)/tests/machine/migrate/registers $(B)/tests/machine/devices/user_wire
LIBRARY_TEST_PROGRAMS += $(B)/tests/machine/migrate/dirty_bits $(B)/tests/machine/devices/live_change
$(LIBRARY_TEST_PROGRAMS): $(B)/%: $(B)/obj/%.o $(B)/obj/tests/lib/helper_entry.o $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^) $(LDLIBS)
-include $(LIBRARY_TEST_PROGRAMS:$(B)/%=$(B)/obj/%.d)

cli-tests: $(CLI_TEST_PROGRAMS) $(LIBRARY_TEST_PROGRAMS)

# What the tier "quick" needs, and what the other tiers need.
test-programs: all unit boot-tests cluster-tests sim defects cli-tests
check-programs: test-programs linux lab-tests mutants page-if-possible
	@$(MAKE) --no-print-directory FLAVOUR=asan all unit fuzz
	@env -u MAKEFLAGS scripts/previous-release >/dev/null || echo "cannot build the previous release, so the upgrade tests will be skipped"

# Debian's Python has Debian's pytest. T holds more options for pytest, as in: make test T='-x -k migrate'
PYTEST = /usr/bin/python3 -m pytest --junitxml=$(BUILD_ROOT)/junit-$@.xml

test: setup-test
	@$(MAKE) $(PARALLEL) test-programs
	@if scripts/kvm-can linux; then scripts/linux-guest --without-lab || $(LINUX_IS_OPTIONAL); fi
	@$(PYTEST) -m quick $(T)

check: setup-check
	@$(MAKE) $(PARALLEL) check-programs
	@$(PYTEST) -m 'quick or check' $(T)

soak: setup-soak
	@$(MAKE) $(PARALLEL) check-programs $(BENCH_PROGRAMS)
	@scripts/bochs >/dev/null
	@scripts/deb
	@$(PYTEST) -m soak $(T)

.PHONY: unit fuzz cli-tests mutants test-programs check-programs test check soak

# This test lets the heartbeat stand still in recvfrom().
%/tests/unit/test_host_lease_thread: private LDLIBS += -Wl,--wrap=recvfrom
