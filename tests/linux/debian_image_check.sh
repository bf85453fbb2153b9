#!/bin/sh
# test: none
# debian_image_check.sh IMAGE: in the lab, as debian_login.sh. `ferry image check --boot` passes with a whole Debian, for a user
# who is named in the user data, and like a group of the image, and who has a shared folder below the home directory.
. tests/lib/machine.sh
tests/linux/debian_host /srv/data || exit
export FERRY_DATA_DIR=/srv/data FERRY_IMAGE_DIR=/srv/data/images HOME=/root
mkdir -p "$work/web" "$XDG_CONFIG_HOME/ferry/images.d"
mkdir -m 777 "$work/shared"

# The store has the image with this checksum already, so only its beginning is downloaded.
head -c 1048576 "$(ferry image inspect "$1" | jq -r .path)" >"$work/web/debian.img"
busybox httpd -f -p 127.0.0.1:8000 -h "$work/web" &
at_exit "kill $!"
digest=$(ferry image inspect "$1" | jq -r .digest)
cat >"$XDG_CONFIG_HOME/ferry/images.d/own.json" <<END
{"images": {"own": {"url": "http://127.0.0.1:8000/debian.img", "http": true,
    "checksum": "sha256:$digest"}}}
END
cat >"$work/user-data" <<'END'
#cloud-config
user: {name: operator}
runcmd:
  - stat -c %U /home/operator /home/operator/.profile /home/operator/src >/home/operator/src/shared/owners
END

ferry image check own --boot -- --memory 512M --disk-size 3G --timeout 50m --user-data "$work/user-data" \
    --share "$work/shared:/home/operator/src/shared" >"$work/table" 2>&1
status=$?
sed 's/^/# /' "$work/table"
check "the check succeeds" [ $status = 0 ]
check "with all its steps" grep -Eq '^own +catalogue( +ok){6} *$' "$work/table"
says "the folder was mounted, and the user owns the directories above it" 0 "operator?operator?operator" cat "$work/shared/owners"
says "no machine is left" 0 "" ferry ps -aq
finish
