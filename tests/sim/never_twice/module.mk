# The cluster's rules in simulated time: docs/internals/cluster-tests.md. The simulator of Raft
# (tests/sim) lends its clock and its randomness.

NEVER_TWICE_SRCS := $(sort $(wildcard tests/sim/never_twice/*.c)) tests/sim/events.c
NEVER_TWICE_OBJS := $(NEVER_TWICE_SRCS:%.c=$(B)/obj/%.o)
NEVER_TWICE_PROGRAMS := $(B)/tests/sim/never_twice/never_twice $(B)/tests/sim/never_twice/never_twice_mutants

$(B)/tests/sim/never_twice/never_twice_mutants: $(DEFECT_OBJS)
$(NEVER_TWICE_PROGRAMS): $(NEVER_TWICE_OBJS) $(MUTANT_OBJ) $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^) $(LDLIBS)

sim: $(filter-out %_mutants,$(NEVER_TWICE_PROGRAMS))
mutants: $(filter %_mutants,$(NEVER_TWICE_PROGRAMS))

-include $(NEVER_TWICE_OBJS:.o=.d)
