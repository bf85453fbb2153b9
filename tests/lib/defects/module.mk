# Deliberate defects: apply.py puts them into copies of the sources, which are in $(B)/defects.

DEFECT_SRCS := $(shell sed -n 's/^@@ \([^ ]*\).*/\1/p' tests/lib/defects/*.edits | sort -u)
$(foreach file,$(filter-out $(wildcard $(DEFECT_SRCS)),$(DEFECT_SRCS)),\
    $(warning tests/lib/defects/*.edits change $(file), which doesn't exist: name the file that has this code now))
DEFECT_COPIES := $(DEFECT_SRCS:%.c=$(B)/defects/%.o)
FAILURE_POINT_OBJS := $(patsubst %.c,$(B)/obj/%.o,$(wildcard tests/lib/defects/failure_point*.c))
DIRECTORY_LOCK_OBJ := $(B)/obj/tests/lib/defects/directory_lock_helper.o
# To link before libferry.a, which has the same parts without defects.
DEFECT_OBJS := $(DEFECT_COPIES) $(FAILURE_POINT_OBJS) $(DIRECTORY_LOCK_OBJ)
DEFECTS := tests/lib/defects/apply.py $(wildcard tests/lib/defects/*.edits)
# For test programs that break rules themselves, too.
MUTANT_LIST := $(B)/gen/tests/lib/defects/mutant_list.h
MUTANT_OBJ := $(B)/obj/tests/lib/defects/mutant.o

$(MUTANT_LIST): $(DEFECTS)
	@mkdir -p $(@D)
	$(Q)tests/lib/defects/apply.py --list >$@

$(DEFECT_SRCS:%=$(B)/defects/%): $(B)/defects/%: % $(DEFECTS)
	@mkdir -p $(@D)
	$(Q)tests/lib/defects/apply.py $< >$@

$(DEFECT_COPIES): %.o: %.c
	@echo "CC   $<"
	$(Q)$(CC) $(ALL_CPPFLAGS) -include tests/lib/defects/mutant.h -include tests/lib/defects/failure_point.h \
	    $(ALL_CFLAGS) -MMD -MP -c -o $@ $<

$(DEFECT_COPIES) $(MUTANT_OBJ): | $(MUTANT_LIST)

# A unit test with the defects: FERRY_MUTANT=NAME build/defects/tests/unit/test_wal
$(B)/defects/tests/unit/%: $(B)/obj/tests/unit/%.o $(B)/obj/tests/lib/helper_entry.o $(DEFECT_OBJS) $(MUTANT_OBJ) $(B)/libunit.a $(B)/libferry.a
	@mkdir -p $(@D)
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^) $(CHECK_LIBS) $(LDLIBS)

# Unit tests that make migrations fail, over fake machines, which have no snapshots.
$(B)/tests/unit/test_failure_point: $(FAILURE_POINT_OBJS)
$(B)/tests/unit/test_migrate $(B)/tests/unit/test_migrate_arbiter: $(filter-out %/snapshot_write.o,$(filter $(B)/defects/migrate/%,$(DEFECT_COPIES))) \
    $(FAILURE_POINT_OBJS) $(MUTANT_OBJ)

$(B)/tests/machine/migrate/dirty_bits: $(B)/defects/vmm/dirty_log.o $(B)/defects/migrate/ram/ram_sender.o $(MUTANT_OBJ)
$(B)/tests/unit/test_lock_helper: $(B)/defects/host/disks/lock_helper.o $(DIRECTORY_LOCK_OBJ)

# The programs with the defects, for tests that make processes fail, and tests/cluster/mutants.py.
DEFECT_PROGRAMS := $(B)/defects/ferry $(B)/defects/ferry-machine $(B)/defects/ferryd $(B)/defects/ferry-heartbeat
$(B)/defects/ferry-heartbeat: $(HEARTBEAT_MAIN)
$(B)/defects/ferryd: | $(B)/defects/ferry-heartbeat
$(B)/defects/ferry-machine: $(MACHINE_MAIN)
$(B)/defects/ferry $(B)/defects/ferryd: | $(B)/defects/ferry-machine
$(B)/defects/ferry: $(CLI_OBJS)
$(B)/defects/ferryd: $(B)/obj/programs/ferryd/ferryd_main.o
$(DEFECT_PROGRAMS): $(DEFECT_OBJS) $(MUTANT_OBJ) $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^) $(LDLIBS)

defects: $(DEFECT_PROGRAMS)
mutants: $(addprefix $(B)/defects/tests/unit/,test_wal test_store test_image_fetch)
.PHONY: defects

-include $(DEFECT_OBJS:.o=.d) $(MUTANT_OBJ:.o=.d)
