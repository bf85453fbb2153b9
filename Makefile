# ferry: build, run, test.
#
#   make            build the release binaries: build/ferry, ferry-machine, ferryd and ferry-heartbeat
#   make run        install dependencies, build, and boot sample guests (exits automatically without a terminal)
#   make shell      open a shell for trying ferry, on this host if its KVM can run Linux, otherwise in emulation
#   make demo       run a 15-second demo of a three-host cluster
#   make demo-images   show an image being distributed to eight hosts
#   make test       install dependencies, build, and run the quick tests (make check: most tests; make soak: long tests)
#   make page       build the web UI in build/page (requires npm; ferry works without it)
#   make deb        build the Debian package, including the web UI, as build/deb/ferry_*.deb (requires npm)
#   make bench      benchmark ferry against similar tools (CASE=start runs a single case)
#   make lint       run style checks and static analysis
#   make WERROR=1 ...   treat warnings as errors, as in CI
#   make FLAVOUR=asan ...   build the programs and fuzzers with ASan and UBSan, in build/asan
#
# Every .c file in these folders belongs to the library. Each folder may add to this file by FOLDER/module.mk.

SHELL := /bin/bash
.SHELLFLAGS := -o pipefail -c
.DELETE_ON_ERROR:
MAKEFLAGS += --no-builtin-rules

VERSION := 0.5.0
PREFIX ?= /usr/local
DESTDIR ?=
FLAVOUR ?= release

BUILD_ROOT := build
ifeq ($(FLAVOUR),release)
B := $(BUILD_ROOT)
else
B := $(BUILD_ROOT)/$(FLAVOUR)
endif

.DEFAULT_GOAL := all

# A packager may name another compiler in the environment.
ifeq ($(origin CC),default)
CC := gcc
endif
CLANG := clang
PKGS := libuv jansson liburing gnutls libmicrohttpd
# Each new compiler and library brings new warnings. They stop the build only for developers (WERROR=1) and in CI.
WERROR ?= $(if $(filter true,$(CI)),1)
WARN := -Wall -Wextra -Wshadow -Wstrict-prototypes -Wmissing-prototypes -Wvla -Wno-unused-parameter$(if $(filter 1,$(WERROR)), -Werror)
STD := -std=gnu11 -D_GNU_SOURCE -DFERRY_VERSION='"$(VERSION)"'
FORTIFY := $(if $(findstring _FORTIFY_SOURCE=,$(CPPFLAGS) $(CFLAGS)),,-D_FORTIFY_SOURCE=2)
CFLAGS_release := -O2 -g -fstack-protector-strong -fstack-clash-protection -fcf-protection $(FORTIFY) -fPIE
LDFLAGS_release := -pie -Wl,-z,relro,-z,now,-z,noexecstack -Wl,--as-needed
# Each program gets only the functions that it can reach, not the whole files that they are in. That keeps a machine small.
CFLAGS_release += -ffunction-sections -fdata-sections
LDFLAGS_release += -Wl,--gc-sections
# One build serves the sanitizers and the fuzzers. It has line numbers, but no names of variables, which would make it
# slower to compile. For a debugger, add CFLAGS=-g.
CFLAGS_asan := -O1 -g1 -Wno-string-concatenation -fno-omit-frame-pointer \
    -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=undefined
LDFLAGS_asan := -fsanitize=address,undefined
ifeq ($(FLAVOUR),asan)
CC := $(CLANG)
endif

INCLUDES = -I. -I$(B)/gen
PKG_CFLAGS := $(shell pkg-config --cflags $(PKGS) 2>/dev/null)
PKG_LIBS := $(shell pkg-config --libs $(PKGS) 2>/dev/null)
# CPPFLAGS, CFLAGS and LDFLAGS are the user's, and come last. Code that runs in guests doesn't get them.
ALL_CPPFLAGS = $(STD) $(INCLUDES) $(PKG_CFLAGS) $(CPPFLAGS)
ALL_CFLAGS = $(WARN) $(CFLAGS_$(FLAVOUR)) $(EXTRA_CFLAGS) $(CFLAGS)
LDFLAGS_$(FLAVOUR) += $(CFLAGS) $(LDFLAGS)
LDLIBS = $(PKG_LIBS) -lwslay -lpthread -ldl

# Optional features: the header that each needs, its sources, and the source that replaces them and refuses the feature.
# WITHOUT names the features that are left out. Its default is those whose headers are missing.
FEATURES := ceph sanlock vnc
HEADER_ceph := rbd/librbd.h
WITH_ceph := $(addprefix devices/block/rbd_,image.c library.c server.c) vmm/helpers/helper_rbd.c
WITHOUT_ceph := vmm/helpers/helper_rbd_absent.c
HEADER_sanlock := sanlock.h
WITH_sanlock := host/disks/sanlock_lease.c
WITHOUT_sanlock := host/disks/sanlock_lease_absent.c
HEADER_vnc := rfb/rfb.h
WITH_vnc := vmm/screen/vnc_keyboard.c vmm/screen/vnc_server.c
WITHOUT_vnc := vmm/screen/vnc_server_absent.c
has_header = $(shell $(CC) $(CPPFLAGS) $(CFLAGS) -M -include $1 -x c /dev/null >/dev/null 2>&1 && echo yes)
WITHOUT := $(strip $(foreach feature,$(FEATURES),$(if $(call has_header,$(HEADER_$(feature))),,$(feature))))
$(if $(filter-out $(FEATURES),$(WITHOUT)),$(error unknown feature in WITHOUT. Valid features: $(FEATURES)))
UNUSED_SRCS := $(foreach feature,$(FEATURES),$(if $(filter $(feature),$(WITHOUT)),$(WITH_$(feature)),$(WITHOUT_$(feature))))

LIBRARY := base devices vmm migrate host cluster $(addprefix programs/,libvirt ferryd ferry-machine)
LIB_SRCS := $(filter-out $(UNUSED_SRCS),$(sort $(shell find $(wildcard $(LIBRARY)) -name '*.c' ! -name '*_main.c')))
CLI_SRCS := $(sort $(shell find programs/ferry -name '*.c'))
LIB_OBJS := $(LIB_SRCS:%.c=$(B)/obj/%.o)
CLI_OBJS := $(CLI_SRCS:%.c=$(B)/obj/%.o)

PROGRAMS := $(if $(CLI_SRCS),$(B)/ferry)

-include $(sort $(wildcard */module.mk */*/module.mk */*/*/module.mk))

all: $(PROGRAMS)
	@$(if $(WITHOUT),echo "built without: $(WITHOUT). Enable these features with: scripts/setup features && make",:)

$(B)/libferry.a: $(LIB_OBJS)
	@rm -f $@
	$(Q)ar rcs $@ $^

$(B)/ferry: $(CLI_OBJS) $(B)/libferry.a
	@echo "LINK $@"
	$(Q)$(CC) $(LDFLAGS_$(FLAVOUR)) -o $@ $(CLI_OBJS) $(B)/libferry.a $(LDLIBS)

$(B)/obj/%.o: %.c
	@mkdir -p $(@D)
	@echo "CC   $<"
	$(Q)$(CC) $(ALL_CPPFLAGS) $(ALL_CFLAGS) -MMD -MP -c -o $@ $<

# These objects have the version in them.
$(patsubst %.c,$(B)/obj/%.o,$(shell grep -rl --include='*.c' FERRY_VERSION $(LIBRARY) programs/ferry tests/unit)): Makefile

# This file's name changes with WITHOUT, so the library is made again when headers were installed or removed.
FEATURES_STAMP := $(B)/gen/without$(subst $() ,,$(WITHOUT:%=-%))
$(FEATURES_STAMP):
	@mkdir -p $(@D) && rm -f $(@D)/without* && touch $@
$(B)/obj/base/optional_features.o: $(FEATURES_STAMP)
$(B)/obj/base/optional_features.o: ALL_CPPFLAGS += -DFERRY_WITHOUT='"$(WITHOUT)"'

# Link-time optimisation doesn't see the symbols that assembler code defines for embedded files.
ifneq ($(filter -flto%,$(CFLAGS)),)
$(patsubst %.c,$(B)/obj/%.o,$(shell grep -rlE --include='*.c' 'incbin|file_symbol\.h' $(LIBRARY) programs/ferry)): ALL_CFLAGS += -fno-lto
endif

ifneq ($(V),1)
Q := @
endif

clean:
	rm -rf $(BUILD_ROOT)

-include $(LIB_OBJS:.o=.d) $(CLI_OBJS:.o=.d)

SETUPS := $(addprefix setup-,build features run shell demo test check soak lint bench deb)
.PHONY: all clean run shell linux lint lint-format lint-cppcheck lint-tidy lint-shell install deb $(SETUPS)

$(SETUPS): setup-%:
	@scripts/setup $* $(if $(filter bench,$*),'$(BENCH_PATTERN)')

PARALLEL := --no-print-directory -j$(shell nproc)
# The small Linux guest is made of Debian's packages. Other distributions go on without it.
LINUX_IS_OPTIONAL = { ! grep -qx ID=debian /etc/os-release && echo "skipping the small Linux guest, which requires Debian packages"; }
# The lab is installed only on a host that needs it.
LINUX_HERE_OR_IN_LAB = if scripts/kvm-can linux; then scripts/linux-guest --without-lab; else scripts/setup lab && scripts/linux-guest; fi
# The goals that set up first build in a make of their own, which then finds what was installed.
run: setup-run
	@$(MAKE) $(PARALLEL) all
	@$(LINUX_HERE_OR_IN_LAB) || $(LINUX_IS_OPTIONAL)
	@scripts/run-guests

shell: setup-shell
	@$(MAKE) $(PARALLEL) all
	@$(LINUX_HERE_OR_IN_LAB) || { scripts/kvm-can linux && $(LINUX_IS_OPTIONAL); }
	@scripts/shell

linux:
	@scripts/linux-guest

LINT_SRCS = $(LIB_SRCS) $(UNUSED_SRCS) $(CLI_SRCS) programs/ferryd/ferryd_main.c programs/ferry-machine/machine_main.c cluster/heartbeat/heartbeat_main.c $(shell find guest programs/ferry-guest tests -name '*.c')
LINT_HDRS = $(shell find $(wildcard $(LIBRARY)) programs/ferry guest programs/ferry-guest tests -name '*.h')
# clang-tidy takes long: a file is checked again only when its object is new.
LINT_TIDY = $(LIB_SRCS:%.c=$(B)/lint/%.ok) $(CLI_SRCS:%.c=$(B)/lint/%.ok)
lint: setup-lint
	@$(MAKE) $(PARALLEL) --keep-going lint-format lint-shell lint-cppcheck lint-tidy

# Each version of these tools has another layout and other findings. Debian 12 and 13 both have this one.
CLANG_TOOLS_SUFFIX ?= $(if $(wildcard /usr/bin/clang-tidy-19),-19)
lint-format:
	@clang-format$(CLANG_TOOLS_SUFFIX) --dry-run -Werror $(LINT_SRCS) $(LINT_HDRS)

# Scripts are what has a shell in its first line, and the files that they source.
lint-shell:
	@{ git grep -lE '^#!.*(/| )(ba)?sh$$' -- ':!*.md' ':!*.c' ':!*.py'; git ls-files '*.sh'; } | sort -u | xargs shellcheck --severity=warning

lint-cppcheck:
	@mkdir -p $(B)/lint/cppcheck
	@cppcheck --quiet --std=c11 --enable=warning,portability --inline-suppr --error-exitcode=1 \
		--cppcheck-build-dir=$(B)/lint/cppcheck --suppressions-list=.cppcheck-suppressions --library=.cppcheck.cfg $(INCLUDES) -j2 $(LIB_SRCS) $(CLI_SRCS)

lint-tidy: $(LINT_TIDY)

# The analyzer gives up on a function after TIDY_STEPS. Its own default is 225000: that finds more, and takes longer.
TIDY_STEPS ?= 20000
TIDY_FLAGS = -Xclang -analyzer-config -Xclang max-nodes=$(TIDY_STEPS) -include tests/repo/analyzer.h \
	$(if $(shell grep -l auto_free $*.c),-DANALYZER_AUTO_FREE) $(if $(filter base/error,$*),-DANALYZER_DEFINES_ERRORS)
$(LINT_TIDY): $(B)/lint/%.ok: $(B)/obj/%.o .clang-tidy tests/repo/analyzer.h
	@mkdir -p $(@D)
	@echo "TIDY $*.c"
	$(Q)clang-tidy$(CLANG_TOOLS_SUFFIX) --quiet --warnings-as-errors='*' $*.c -- $(ALL_CPPFLAGS) $(TIDY_FLAGS) >$@.out 2>&1 || { cat $@.out; rm -f $@.out; exit 1; }
	$(Q)mv $@.out $@

UNIT_DIR ?= $(PREFIX)/lib/systemd/system
SYSCONF_DIR ?= /etc
BASH_DIR ?= $(PREFIX)/share/bash-completion/completions
ZSH_DIR ?= $(PREFIX)/share/zsh/site-functions
FISH_DIR ?= $(PREFIX)/share/fish/vendor_completions.d
PAGE ?= $(BUILD_ROOT)/page
UNITS := $(wildcard packaging/systemd/*.service packaging/systemd/*.socket)

install: all
	install -d $(addprefix $(DESTDIR),$(PREFIX)/bin $(PREFIX)/share/man/man1 $(UNIT_DIR) $(SYSCONF_DIR)/ferry \
	    $(BASH_DIR) $(ZSH_DIR) $(FISH_DIR))
	install -m 755 $(PROGRAMS) $(DESTDIR)$(PREFIX)/bin
	install -D -m 755 -t $(DESTDIR)$(PREFIX)/libexec/ferry $(MACHINE_PROGRAM) $(HEARTBEAT_PROGRAM)
	for file in $(BENCH_PROGRAM_FILES); do install -D -m 644 programs/$$file $(DESTDIR)$(PREFIX)/libexec/ferry/$$file || exit; done
	install -m 644 docs/man/*.1 $(DESTDIR)$(PREFIX)/share/man/man1
	install -m 644 $(UNITS) $(DESTDIR)$(UNIT_DIR)
	sed -i 's,/usr/bin/,$(PREFIX)/bin/,' $(UNITS:packaging/systemd/%=$(DESTDIR)$(UNIT_DIR)/%)
	if [ -e $(PAGE)/index.html ]; then \
	    install -d $(DESTDIR)$(PREFIX)/share/ferry/page && install -m 644 $(PAGE)/* $(DESTDIR)$(PREFIX)/share/ferry/page; \
	fi
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/ferry packaging/share/ferry-to-qcow2.py
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/ferry/prometheus packaging/share/prometheus/ferry.rules.yml
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/ferry/grafana packaging/share/grafana/ferry.json
	install -D -m 755 -t $(DESTDIR)$(PREFIX)/share/ferry/apparmor packaging/apparmor/enable
	install -m 644 packaging/apparmor/ferry $(DESTDIR)$(PREFIX)/share/ferry/apparmor
	sed -i 's,/usr/,$(PREFIX)/,' $(DESTDIR)$(PREFIX)/share/ferry/apparmor/ferry
	[ -n "$(DESTDIR)" ] || [ $(SYSCONF_DIR) != /etc ] || $(PREFIX)/share/ferry/apparmor/enable
	[ -e $(DESTDIR)$(SYSCONF_DIR)/ferry/ferryd.conf ] || \
	    install -m 644 packaging/ferryd.conf $(DESTDIR)$(SYSCONF_DIR)/ferry
	install -m 644 packaging/completion/ferry.bash $(DESTDIR)$(BASH_DIR)/ferry
	install -m 644 packaging/completion/_ferry $(DESTDIR)$(ZSH_DIR)
	install -m 644 packaging/completion/ferry.fish $(DESTDIR)$(FISH_DIR)
	ln -sf ferry $(DESTDIR)$(BASH_DIR)/ferryd
	ln -sf ferry.fish $(DESTDIR)$(FISH_DIR)/ferryd.fish
	@[ -n "$(DESTDIR)" ] || echo "To start machines that use --restart at boot, run: systemctl enable --now ferry-machines"

deb: setup-deb
	@$(MAKE) --no-print-directory page
	@scripts/deb
