# The DSDT: compiled by iasl to C arrays, one for each kind of machine. The SSDT is for resizable ones.

DSDT_HEADERS := $(patsubst %,$(B)/gen/vmm/boot/%.h,dsdt dsdt_firmware dsdt_keyboard dsdt_firmware_keyboard)
$(B)/gen/vmm/boot/dsdt_firmware.h: IASL_FLAGS := -D FIRMWARE
$(B)/gen/vmm/boot/dsdt_keyboard.h: IASL_FLAGS := -D KEYBOARD
$(B)/gen/vmm/boot/dsdt_firmware_keyboard.h: IASL_FLAGS := -D FIRMWARE -D KEYBOARD

SSDT_HEADER := $(B)/gen/vmm/boot/processors.h

$(DSDT_HEADERS): vmm/boot/dsdt.asl
$(SSDT_HEADER): vmm/boot/processors.asl
$(DSDT_HEADERS) $(SSDT_HEADER):
	@mkdir -p $(@D)
	@echo "IASL $(@F)"
	$(Q)iasl -we -tc $(IASL_FLAGS) -p $(@:.h=) $< >$(@:.h=.log) 2>&1 || { cat $(@:.h=.log) >&2; exit 1; }
	$(Q)sed 's/^unsigned char/static const unsigned char/' $(@:.h=.hex) >$@

$(B)/obj/vmm/boot/acpi_tables.o: $(DSDT_HEADERS) $(SSDT_HEADER)
