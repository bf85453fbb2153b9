# shellcheck shell=dash disable=SC2154 # hosts.sh sets the variables
# Provides the 64 MiB volume group $group through tests/machine/cli/lvm_stand_in.sh. Source it after hosts.sh.
group=ferrytest$$ LVM_STAND_IN=$work/lvm
mkdir -p "$work/bin" "$LVM_STAND_IN/$group"
for program in lvs vgs lvcreate lvextend lvremove lvchange; do
    ln -s "$root/tests/machine/cli/lvm_stand_in.sh" "$work/bin/$program"
done
echo $((64 << 20)) >"$LVM_STAND_IN/$group/total"
PATH=$work/bin:$PATH
export PATH LVM_STAND_IN
lvm_cleanup() {
    for volume in /dev/"$group"/*; do
        losetup -d "$(readlink "$volume")" 2>/dev/null
    done
    rm -rf "/dev/${group:?}"
}
at_exit lvm_cleanup
lvm_works() { lvcreate --name probe --size 1048576b "$group" 2>/dev/null && lvremove "$group/probe"; }
