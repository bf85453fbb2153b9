# shellcheck shell=dash disable=SC2154,SC2034 # test.sh sets root and work, and the tests use the variables
# Commands in a Debian with the real systemd, logind, PAM, cloud-init and sshd. Source it after machine.sh, in a test with
# the head "# test: check kvm network debian". It needs root.
#
#   start_debian_guests
#   ferry run $debian_image --user-data FILE --rm -- systemctl status
#
# As in guest_program.sh, the machine runs the test guest, and Debian boots in a container beside it: see debian_container.
# The files that the machine NAME has written are in $work/guests/NAME. `ferry ssh` works, unless the machine has --net none.
. tests/lib/guest_program.sh
debian_image="tiny --kernel $root/build/guest/testguest.elf --append test=program --memory 32M --disk-size 1M"

debian_end_guests() {
    echo 1 >"$DEBIAN_GROUP/cgroup.kill"
    await grep -qx 'populated 0' "$DEBIAN_GROUP/cgroup.events"
    find "$DEBIAN_GROUP" -depth -type d -exec rmdir {} +
    umount -l "$work/guests"
}

prepare_debian_guests() {
    local groups
    grep -q ' 4294967295$' /proc/self/uid_map || skip_all "Debian in a container" "it needs root"
    groups=$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)
    export DEBIAN_GROUP="${groups%/}/${work##*/}" GUEST_CONTAINER="$root/tests/lib/debian_container" DEBIAN_TREE
    DEBIAN_TREE=$(LD_PRELOAD='' "$GUEST_CONTAINER" --unpack "${SUITE:-bookworm}") || exit
    { [ -e "$groups/cgroup.controllers" ] && mkdir "$DEBIAN_GROUP"; } ||
        skip_all "Debian in a container" "it can't make a control group of version 2"
    at_exit debian_end_guests
    # Not every file system can hold the upper layer of an overlay.
    mkdir "$work/guests" && mount -t tmpfs tmpfs "$work/guests" || exit
}

start_debian_guests() {
    prepare_debian_guests
    start_guest_programs "$FERRY_RUNTIME_DIR"
}

# Stops a machine and boots a clone of it.
boot_clone() { # ORIGINAL CLONE
    ferry kill "$1" && ferry clone "$1" --name "$2" --no-start && boot_with_files_of "$1" "$2"
}

# The container's files aren't on the machine's disk, so they have to be copied separately.
boot_with_files_of() { # STOPPED_MACHINE NEW_MACHINE
    local copy
    copy=$work/guests/$(ferry inspect "$2" | jq -r .uuid)
    mkdir "$copy" && flock "$work/guests/$1/../lock" cp -a "$work/guests/$1/" "$copy/upper" &&
        ferry start "$2" && ferry wait --ready "$2"
}
