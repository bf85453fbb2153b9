# ferry-guest, which runs in guests of any distribution, and so is static. It becomes a part of the
# programs that write seeds. All flavors have the same code, without sanitizers.
GUEST_PROGRAM := $(BUILD_ROOT)/guest/ferry-guest
GUEST_PROGRAM_SRCS := $(sort $(wildcard programs/ferry-guest/*.c base/guest_link/*.c)) base/bytes.c base/error.c \
	base/files/directory_names.c base/files/file_range.c base/files/free_space.c base/text/message.c base/text/printable.c
GUEST_PROGRAM_OBJS := $(GUEST_PROGRAM_SRCS:%.c=$(BUILD_ROOT)/guest/ferry-guest-objects/%.o)

$(GUEST_PROGRAM_OBJS): $(BUILD_ROOT)/guest/ferry-guest-objects/%.o: %.c
	@mkdir -p $(@D)
	@echo "CC   $< (ferry-guest)"
	$(Q)gcc $(STD) -I. $(WARN) -O2 -march=x86-64 -fstack-protector-strong -ffunction-sections -MMD -MP -c -o $@ $<

$(GUEST_PROGRAM): $(GUEST_PROGRAM_OBJS)
	@echo "LINK $@"
	$(Q)gcc -static -s -Wl,--gc-sections -o $@ $^

$(B)/obj/host/images/seed_program.o: $(GUEST_PROGRAM) programs/ferry-guest/start.sh
$(B)/obj/host/images/seed_program.o: ALL_CFLAGS += -Wa,-I$(BUILD_ROOT)
$(B)/obj/host/guest/guest_identity.o: programs/ferry-guest/identity.sh
$(B)/obj/programs/ferry/guest/login_check.o: programs/ferry-guest/ssh_status.sh
$(B)/obj/programs/ferry/guest/guest_boot.o: programs/ferry-guest/boot_result.sh programs/ferry-guest/mount_shares.sh
ONLINE_SCRIPT_OBJS := $(B)/obj/host/guest/live_resize.o $(filter %/hotplug.o,$(GUEST_PROGRAM_OBJS))
$(ONLINE_SCRIPT_OBJS): programs/ferry-guest/online.sh
# ccache's depend mode doesn't notice the files that the assembler includes.
$(addprefix $(B)/obj/,host/images/seed_program.o host/guest/guest_identity.o programs/ferry/guest/guest_boot.o \
	programs/ferry/guest/login_check.o) $(ONLINE_SCRIPT_OBJS): private export CCACHE_DISABLE = 1

-include $(GUEST_PROGRAM_OBJS:.o=.d)
