#!/bin/sh
# test: quick
# What comes from outside can't be used as a part of the host's description by mistake (docs/internals/gate.md).
. tests/lib/test.sh

compiles() { # STATEMENT
    printf '#include "vmm/config/machine_offer.h"\nvoid f(struct machine_offer *offer, struct machine_config *config) { %s; }\n' "$1" |
        cc -D_GNU_SOURCE -I. -Werror -fsyntax-only -x c -
}
check "the guest's hardware can be used" compiles 'config->memory = offer->hardware.memory'
says "it has no paths" 1 "*path*" compiles 'config->kernel = offer->hardware.disks[0].path'
says "and is no description" 1 "*guest_hardware*" compiles 'machine_config_to_json(&offer->hardware)'
says "a claim is no path" 1 "*struct claim*" compiles 'config->kernel = offer->disks[0].path'

files_with() { grep -rlE --include='*.c' "$1" cluster host migrate programs vmm | LC_ALL=C sort; }
says "only these files read claims" 0 "cluster/api/backups/restore_plan.c
cluster/api/methods/api_inbound.c
host/backups/backup_restore.c
host/machines/incoming_files.c
host/machines/peer_request.c
host/machines/running_machine.c
programs/ferry-machine/machine_launch.c
vmm/config/claimed_settings.c
vmm/config/machine_offer.c
vmm/grants.c" files_with '(\.|->)unchecked\b'
says "only one asks a machine for its description" 0 host/machines/running_machine.c files_with '_call\(.*"inspect"'
finish
