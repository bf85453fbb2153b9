# The program that is a machine. It is installed outside of PATH: host/machines/machine_program.h.
MACHINE_PROGRAM := $(B)/ferry-machine
MACHINE_MAIN := $(B)/obj/programs/ferry-machine/machine_main.o

$(MACHINE_PROGRAM): $(MACHINE_MAIN) $(B)/libferry.a
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)

# Neither starts a machine without it.
$(B)/ferry $(B)/ferryd: | $(MACHINE_PROGRAM)

-include $(MACHINE_MAIN:.o=.d)
