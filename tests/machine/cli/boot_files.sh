#!/bin/sh
# test: check kvm
# A machine from an image starts the image's kernel directly, if its boot files are known. The test guest stands
# in for the kernel. tests/linux/firmware.sh has the next boots.
. tests/lib/image.sh
if [ ! -e /usr/share/OVMF/OVMF_CODE_4M.fd ]; then
    skip_all "boot files" "needs UEFI firmware"
fi
truncate -s 1M "$work/disk.raw"
ferry image import -q "$work/disk.raw" --name small >/dev/null
boot_files=$(dirname "$(path_of small)")/boot-files

tests/machine/boot/boot_files "$GUEST" /dev/null test=hello "$boot_files"
create() { # NAME [OPTION]...
    create_name=$1
    shift
    ferry run small --name "$create_name" --memory 128M --net none --force --no-wait "$@"
}
says_hello() { ferry logs "$1" | grep -q 'hello command_line="test=hello"'; }
warns() { grep -q "boot files, falling back to firmware: $2" "$FERRY_RUNTIME_DIR/$1/log"; }

check "a new machine starts" create new
check "from the boot files" await says_hello new
description=$FERRY_RUNTIME_DIR/.machines/new/description.json
check "its description has no kernel" jq -e '.kernel == null and .firmware == "uefi"' "$description"

# The log of a start says why firmware was chosen.
truncate -s 1M "$boot_files"
create damaged >/dev/null
check "a damaged file isn't used" await warns damaged "the file is truncated"
ferry kill damaged >/dev/null
finish
