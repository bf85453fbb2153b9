#!/bin/sh
# test[fio]: soak lab limit=7200 -- fio
# test[kernels]: soak lab limit=7200 -- kernels
# test[migration]: soak lab limit=7200 -- migration
# test[matrix]: soak lab limit=7200 -- matrix
# benchmarks_lab.sh NAME: runs the example of docs/guide/benchmarks.md that writes to NAME/, with a whole Debian in the lab.
# `matrix` has two parameters, and enough runs for verdicts. The results stay in build/examples/NAME.
. tests/lib/test.sh
PATH=$PATH:/usr/sbin
disk=${DEBIAN_STORE:-$work/disk}
[ -e "$disk" ] || tests/linux/debian_store "$disk" bookworm direct tests/linux/image_fewer_services || exit 1
mkdir "$work/example"

# The image has the programs, and the lab is a hundred times slower than a real host.
awk -v out="--out $1/" '/^```/ { if (index(block, out)) printf "%s", block; block = ""; next } { block = block $0 "\n" }' docs/guide/benchmarks.md |
    sed "s/bench debian/& --memory 384M/; s/debian/debian:bookworm/; s/apt-get[^']*/fio --version/; s/--runs 10/--runs 2/; s/1,2,4/1,2/
        s/size=32M/size=2M/; s/count=1M/count=10K/; s/--kernel/--append 'quiet systemd.show_status=yes' &/
        s/= 30, 0.01/= 240, 2/; s/migrate host2/& --downtime 5s/" >"$work/example/commands"

if [ "$1" = matrix ]; then
    cat >"$work/example/commands" <<'END'
ferry bench debian:bookworm --memory 384M -L file dash,bash -L hash sha256sum,cksum --runs 5 --out matrix/ -- '{hash}' '/usr/bin/{file}'
END
fi

# The two kernels are copies of the image's own, because the image has only its modules.
if [ "$1" = kernels ]; then
    image=$(tests/linux/image_root "$(scripts/debian-image bookworm)")
    mkdir "$work/example/old"
    for file in vmlinuz initrd.img; do
        debugfs -R "dump /boot/$(debugfs -R 'ls /boot' "$image" | grep -o "$file-[^ ]*") $work/example/old/$file" "$image"
    done 2>/dev/null
    cp -r "$work/example/old" "$work/example/new"
    echo new >>"$work/example/new/vmlinuz"
fi
name=$1
set --
for program in ssh-keygen gnuplot /usr/bin/python3; do
    set -- "$@" --file "$(readlink -f "$(command -v $program)"):$(command -v $program)"
done
subtests scripts/lab --timeout 7000 --memory 5G --qemu=-drive --qemu="file=$disk,format=raw,if=virtio,snapshot=on" \
    --file /usr/share/OVMF --file /etc/passwd --file "$(/usr/bin/python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
    --file "$work/example:/example" --collect "build/examples/$name" "$@" -- tests/linux/debian_benchmarks.sh "$name"
finish
