#!/bin/sh
# test: quick
# What `make install` installs, and what the Debian package makes of it. `make deb` builds the package itself.
. tests/lib/machine.sh

check "make install" make -s install PREFIX=/opt/ferry DESTDIR="$work/root"
check "the units start the programs that were installed" grep -q "^ExecStart=/opt/ferry/bin/ferryd$" \
    "$work/root/opt/ferry/lib/systemd/system/ferryd.service"
echo "name = mine" >"$work/root/etc/ferry/ferryd.conf"
make -s install PREFIX=/opt/ferry DESTDIR="$work/root"
check "a configuration stays" grep -q "name = mine" "$work/root/etc/ferry/ferryd.conf"
for file in bin/ferry bin/ferryd libexec/ferry/ferry-machine libexec/ferry/ferry-heartbeat libexec/ferry/ferry-bench/measuring/stats.py libexec/ferry/ferry-bench/tools/fio.ini share/man/man1/ferryd.1 \
    share/bash-completion/completions/ferryd \
    share/zsh/site-functions/_ferry share/fish/vendor_completions.d/ferryd.fish lib/systemd/system/ferry-machines.service; do
    check "$file" test -s "$work/root/opt/ferry/$file"
done

# It is ferry-machine that opens a snapshot.
installed=$work/root/opt/ferry
says "the installed ferry finds its program for machines" 1 "*'/nothing'*" "$installed/bin/ferry" restore /nothing
if [ "$(id -u)" = 0 ]; then
    chown 65533 "$installed/libexec/ferry/ferry-machine"
    says "but not one of another user" 1 "*ferry-machine*make install*" "$installed/bin/ferry" restore /nothing
    chown 0 "$installed/libexec/ferry/ferry-machine"
    chown 65533 "$installed/libexec"
    says "nor one in a folder of another user" 1 "*ferry-machine*make install*" "$installed/bin/ferry" restore /nothing
    chown 0 "$installed/libexec"
fi
rm "$installed/libexec/ferry/ferry-machine"
says "without it, ferry says what is missing" 1 "*ferry-machine*make install*" "$installed/bin/ferry" restore /nothing

version=$(sed -n 's/^VERSION := //p' Makefile)
check "packaging/debian/changelog is about this version" grep -q "^ferry ($version) " packaging/debian/changelog
for script in packaging/debian/ferry.p*; do
    check "$script" sh -n "$script"
done
# Each library that ferry loads when it needs it must be in the package's recommendations.
libraries=$(sed -n 's/.*\] = {"lib\([a-z]*\).*/\1/p' base/library.c)
check "each library of base/library.h is found in the table" \
    test "$(echo "$libraries" | wc -w)" = "$(grep -c '^    LIBRARY_[A-Z0-9]*,' base/library.h | awk '{ print $1 - 1 }')"
for library in $libraries; do
    case $library in
    gnutls) continue ;; # linked
    # Only suggested, with the programs that need them.
    rbd) check "lib$library" grep -q "librbd1" packaging/debian/control ;;
    sanlock) check "lib$library" grep -q "sanlock" packaging/debian/control ;;
    *) check "lib$library" grep -q -e "-l$library" packaging/debian/rules ;;
    esac
done
finish
