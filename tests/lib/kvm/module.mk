# The stand-in for KVM: docs/internals/testing.md. Preloaded, so without sanitizers of its own in any flavour.
# Each recorded host has its library, $(B)/tests/kvm/HOST/stand_in.so. The one beside those folders is the generic host's.

STAND_IN_HOSTS := $(patsubst tests/lib/kvm/hosts/%.txt,$(B)/tests/kvm/%/stand_in.so,$(wildcard tests/lib/kvm/hosts/*.txt))
STAND_IN_OBJS := $(patsubst %.c,$(B)/obj/%.o,$(sort $(wildcard tests/lib/kvm/*.c)))
STAND_IN_CC = gcc $(STD) -I. $(WARN) -O2 -g -fPIC -mno-red-zone -fno-strict-aliasing -fvisibility=hidden

$(STAND_IN_OBJS): $(B)/obj/%.o: %.c $(wildcard tests/lib/kvm/*.h) tests/lib/kvm/module.mk
	@mkdir -p $(@D)
	@echo "CC   $<"
	$(Q)$(STAND_IN_CC) -c -o $@ $<

$(STAND_IN_HOSTS): $(B)/tests/kvm/%/stand_in.so: tests/lib/kvm/hosts/%.txt tests/lib/kvm/recording.awk $(STAND_IN_OBJS)
	@mkdir -p $(@D)
	@echo "LINK $@"
	$(Q)awk -f tests/lib/kvm/recording.awk $< >$(@D)/recording.c
	$(Q)$(STAND_IN_CC) -shared -o $@ $(@D)/recording.c $(STAND_IN_OBJS) -lpthread

$(B)/tests/kvm/stand_in.so: $(B)/tests/kvm/generic/stand_in.so
	$(Q)cp --remove-destination $< $@

stand-in: $(B)/tests/kvm/stand_in.so $(STAND_IN_HOSTS)
cluster-tests cli-tests: stand-in
.PHONY: stand-in
