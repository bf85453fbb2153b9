# The stand-in for KVM: docs/internals/testing.md. Preloaded, so without sanitizers of its own in any flavour.

STAND_IN := $(B)/tests/kvm/stand_in.so
STAND_IN_SRCS := $(sort $(wildcard tests/lib/kvm/*.c))
STAND_IN_FLAGS := -O2 -g -fPIC -mno-red-zone -fno-strict-aliasing -fvisibility=hidden

$(STAND_IN): $(STAND_IN_SRCS) $(wildcard tests/lib/kvm/*.h) tests/lib/kvm/module.mk
	@mkdir -p $(@D)
	@echo "CC   $@"
	$(Q)gcc $(STD) -I. $(WARN) $(STAND_IN_FLAGS) -shared -o $@ $(STAND_IN_SRCS) -lpthread

stand-in: $(STAND_IN)
cluster-tests cli-tests: $(STAND_IN)
.PHONY: stand-in
