#!/bin/sh
# test: quick
# Building on other systems than the developers': warnings, newer headers, other package names, and no apt.
. tests/lib/test.sh

compile_command() { env -u CI -u WERROR -u MAKEFLAGS "$@" make -n -W base/log.c build/obj/base/log.o | grep -e ' -c '; }
says "a user's build survives warnings" 0 "*-Wno-unused-parameter -O2*" compile_command
says "a developer's doesn't" 0 "* -Werror *" compile_command WERROR=1
says "nor does CI's" 0 "* -Werror *" compile_command CI=true
says "flags of the environment come last" 0 "* -DMINE *-fPIE*-O3 -MMD*" compile_command CPPFLAGS=-DMINE CFLAGS=-O3
fortified_once() { [ "$(compile_command CPPFLAGS=-D_FORTIFY_SOURCE=3 | grep -o '_FORTIFY_SOURCE=.')" = _FORTIFY_SOURCE=3 ]; }
check "and replace the level of _FORTIFY_SOURCE" fortified_once
check "no name collides with call_once(), which newer C libraries declare in stdlib.h" \
    gcc -D_GNU_SOURCE -DFERRY_VERSION='""' -I. -Ibuild/gen -include threads.h -fsyntax-only cluster/api/methods.c

says "make demo has a setup of its own" 0 "scripts/setup demo*" make -sn MAKE=: demo
check "without the packages of tests" not sh -c 'scripts/setup --list demo | grep -E "pytest|clang|qemu|grub"'
check "make run installs nothing for optional features" not sh -c 'scripts/setup --list run | grep -E "rbd|sanlock|vnc|nbdkit"'
says "make deb installs all headers" 0 "*librbd-dev*libsanlock-dev*libvncserver-dev*" scripts/setup --list deb
cut -f 1 scripts/packages.tsv >"$work/known"
unknown() { for goal in run shell intel-lab demo test lint; do scripts/setup --list $goal; done | cut -d : -f 1 | grep -vxFf "$work/known"; }
says "each common package has names for Fedora and Arch" 1 "" unknown

mkdir "$work/bin"
for program in bash dirname grep sed tr awk gcc make pkg-config iasl; do ln -s "$(command -v $program)" "$work/bin"; done
setup() { PATH=$work/bin scripts/setup "$@"; }
says "without apt, a complete system passes" 0 "" setup build
without_libraries() { PKG_CONFIG_LIBDIR=/nowhere PATH=$work/bin scripts/setup build; }
says "and an incomplete one gets a list" 1 "*libuv.pc is missing*dnf install libuv-devel *pacman -S --needed libuv *" without_libraries

# A system with apt, on which no files of packages are found.
fake() { printf '#!/bin/sh\n%s\n' "$2" >"$work/bin/$1" && chmod +x "$work/bin/$1"; }
cp scripts/setup "$work"
sed 's,\t[^\t]*,\t/nowhere,' scripts/packages.tsv >"$work/packages.tsv"
fake id 'echo 0'
fake apt-get :
fake dpkg-query 'echo "installed gcc-renamed gcc (= 1), other"'
fake apt-cache 'echo "  Candidate: 1.0"'
says "a renamed package counts, and virtiofsd is installed" 0 "*installed make * seabios virtiofsd bzip2 *" env PATH="$work/bin" "$work/setup" test
fake apt-cache 'echo "  Candidate: (none)"'
says "or QEMU's, in older releases" 0 "*installed * seabios qemu-system-common bzip2 *" env PATH="$work/bin" "$work/setup" test
fake apt-get 'case $* in *update*) exit 100 ;; esac'
says "a broken source of the user's doesn't stop it" 0 "*installed make *" env PATH="$work/bin" "$work/setup" test

# Other packages have the files, or are in the way.
fake apt-get 'echo "$*" >>"${0%/*}/apt.log"; case $1 in --simulate) echo "Remv the-users-own [1.0]" ;; esac'
says "setup removes no package" 1 "*would remove the-users-own*" env PATH="$work/bin" "$work/setup" build
check "and installs nothing then" not grep -e ' -y ' "$work/bin/apt.log"
says "it needs only the files, whichever package has them" 0 "" setup build
finish
