# The program behind `ferry bench`: a directory that Python runs. It is installed beside ferry-machine.
BENCH_PROGRAM_FILES := $(wildcard ferry-bench/*.py ferry-bench/*.css ferry-bench/measuring/*.py)

$(addprefix $(B)/,$(BENCH_PROGRAM_FILES)): $(B)/%: %
	$(Q)install -D -m 644 $< $@

$(B)/ferry: | $(addprefix $(B)/,$(BENCH_PROGRAM_FILES))
