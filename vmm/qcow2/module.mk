# The library for QEMU's programs is a part of ferry's programs. It never has sanitizers.
$(B)/gen/qcow2_descriptors.so: vmm/qcow2/descriptors_main.c
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)$(CC) $(STD) $(WARN) -O2 -fPIC -shared -s -Wl,-z,relro,-z,now,-z,noexecstack -o $@ $<

$(B)/gen/qcow2_descriptors.h: $(B)/gen/qcow2_descriptors.so
	$(Q)od -An -v -tu1 $< | sed 's/[0-9]\+/&,/g' >$@

$(B)/obj/vmm/qcow2/qcow2_helper.o: $(B)/gen/qcow2_descriptors.h
