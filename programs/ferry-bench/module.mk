# The program behind `ferry bench`: a directory that Python runs. It is installed beside ferry-machine.
BENCH_PROGRAM_FILES := $(patsubst programs/%,%,$(wildcard $(addprefix programs/ferry-bench/,*.py *.css measuring/*.py tools/*)))

$(addprefix $(B)/,$(BENCH_PROGRAM_FILES)): $(B)/%: programs/%
	$(Q)install -D -m 644 $< $@

$(B)/ferry: | $(addprefix $(B)/,$(BENCH_PROGRAM_FILES))
