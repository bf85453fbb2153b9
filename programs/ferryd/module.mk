# The cluster's own program.
PROGRAMS += $(B)/ferryd

$(B)/ferryd: $(B)/obj/programs/ferryd/ferryd_main.o $(B)/libferry.a
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $< $(B)/libferry.a $(LDLIBS)

-include $(B)/obj/programs/ferryd/ferryd_main.d
