# The program that keeps a host's lease. It is installed beside ferry-machine.
HEARTBEAT_PROGRAM := $(B)/ferry-heartbeat
HEARTBEAT_MAIN := $(B)/obj/cluster/heartbeat/heartbeat_main.o

$(HEARTBEAT_PROGRAM): $(HEARTBEAT_MAIN) $(B)/libferry.a
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $^ $(LDLIBS)

$(B)/ferryd: | $(HEARTBEAT_PROGRAM)

-include $(HEARTBEAT_MAIN:.o=.d)
