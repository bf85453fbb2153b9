#!/bin/sh
# test: none
# debian_login.sh IMAGE: in the lab, with this image in a store on the disk vda: the image boots by its firmware, cloud-init
# reads the seed, and ssh gets in. tests/linux/debian_lab.sh starts this.
. tests/lib/machine.sh
. tests/lib/boot_phases.sh
await_seconds=1800
tests/linux/debian_host /srv/data || exit
export FERRY_DATA_DIR=/srv/data FERRY_IMAGE_DIR=/srv/data/images HOME=/root
has_boot_files() { ls /srv/data/images/images/*/boot-files; }
has_boot_files && knows_kernel=yes
cat >"$work/user-data" <<'END'
#cloud-config
write_files:
  - path: /etc/from-user
    content: hello
END

# With VERBOSE, a person sees the console while the machine boots.
[ -z "$VERBOSE" ] || { until ferry logs web --follow; do sleep 1; done >&2 2>/dev/null & }

check "Debian starts, and users can log in" ferry run "$1" --name web --detach --user anna --disk-size 3G \
    --memory 768M --user-data "$work/user-data"
passing || { ferry logs --vmm web; ferry logs --tail 30 web; } 2>&1 | sed 's/^/# /'
passing || finish
says "ferry ssh" 0 "*anna" ferry ssh web whoami
says "sudo without a password" 0 "*root" ferry ssh web sudo whoami
says "the machine's name" 0 "*web" ferry ssh web hostname
says "the user's own settings" 0 "*hello" ferry ssh web cat /etc/from-user
check "the root file system has grown" ferry ssh web '[ $(df --output=size / | tail -n 1) -gt 2500000 ]'
echo "a file" >"$work/file"
check "ferry cp" ferry cp "$work/file" web:
says "the file is there" 0 "*a file" ferry ssh web cat file
check "power off" ferry stop web --timeout 300s

if [ "$knows_kernel" ]; then
    finish
fi

# A helper machine boots the same image.
check "the image's boot files are read" await has_boot_files
check "and found" [ -s /srv/data/images/images/*/boot-files ]
mkdir "$work/shared"
echo "a shared file" >"$work/shared/file"
check "another machine starts, and users can log in" ferry run "$1" --name direct --detach --user anna --memory 768M \
    --share "$work/shared:/srv/shared"
check "without firmware" ferry ssh direct '[ ! -e /sys/firmware/efi ]'
says "with the boot loader's command line" 0 "*BOOT_IMAGE=/boot/vmlinuz-* root=PARTUUID=*" ferry ssh direct cat /proc/cmdline
says "a shared folder" 0 "*a shared file" ferry ssh direct cat /srv/shared/file
says "the guest agent" 0 "direct" ferry exec direct -- hostname
ferry exec direct sync
ferry kill direct >/dev/null
ferry set direct --share "$work/shared:/srv/added" >/dev/null
check "it starts again, this time through its firmware" ferry start direct
says "and mounts a folder that was added" 0 "*a shared file" ferry ssh direct cat /srv/added/file
ferry kill direct >/dev/null

check "by BIOS, another machine starts" ferry run "$1" --name bios --detach --user anna --memory 768M --firmware bios
check "without UEFI" ferry ssh bios '[ ! -e /sys/firmware/efi ]'
finish
