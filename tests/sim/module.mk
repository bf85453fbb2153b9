# The deterministic simulator of the cluster: docs/internals/raft.md.

SIM_SRCS := $(filter-out tests/sim/raft_sim.c tests/sim/raft_mutants.c tests/sim/raft_adversary.c \
              tests/sim/wal_crashes.c tests/sim/wal_model.c tests/sim/disk_files.c,\
              $(filter-out tests/sim/test_%,$(sort $(wildcard tests/sim/*.c))))
SIM_OBJS := $(SIM_SRCS:%.c=$(B)/obj/%.o)
SIM_TESTS := $(patsubst %.c,$(B)/%,$(sort $(wildcard tests/sim/test_*.c)))

$(patsubst %.c,$(B)/obj/%.o,$(wildcard tests/sim/*.c tests/sim/*/*.c)): | $(MUTANT_LIST)

SIM_PROGRAMS := $(B)/tests/sim/raft_sim $(B)/tests/sim/raft_sim_mutants $(B)/tests/sim/raft_mutants \
                $(B)/tests/sim/raft_adversary $(B)/tests/sim/wal_crashes $(SIM_TESTS)

$(B)/tests/sim/raft_sim: $(B)/obj/tests/sim/raft_sim.o
$(B)/tests/sim/raft_adversary: $(B)/obj/tests/sim/raft_adversary.o
$(B)/tests/sim/wal_crashes: $(B)/obj/tests/sim/wal_crashes.o $(B)/obj/tests/sim/wal_model.o \
    $(B)/obj/tests/sim/disk_files.o
$(SIM_TESTS): $(B)/tests/sim/%: $(B)/obj/tests/sim/%.o
$(B)/tests/sim/raft_sim $(B)/tests/sim/raft_adversary $(B)/tests/sim/wal_crashes $(SIM_TESTS): $(SIM_OBJS) $(MUTANT_OBJ) $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^)

$(B)/tests/sim/raft_sim_mutants: $(B)/obj/tests/sim/raft_sim.o
$(B)/tests/sim/raft_mutants: $(B)/obj/tests/sim/raft_mutants.o
$(B)/tests/sim/raft_sim_mutants $(B)/tests/sim/raft_mutants: $(filter $(B)/defects/cluster/store/raft/%,$(DEFECT_OBJS)) \
    $(SIM_OBJS) $(MUTANT_OBJ) $(B)/libferry.a
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(filter %.o,$^) $(filter %.a,$^)

sim: $(filter-out %_mutants,$(SIM_PROGRAMS))
mutants: $(filter %_mutants,$(SIM_PROGRAMS))

-include $(SIM_OBJS:.o=.d) $(wildcard $(B)/obj/tests/sim/*.d)
.PHONY: sim
