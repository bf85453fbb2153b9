#!/bin/sh
# test: quick kvm
# --nested is part of the CPU model, and is only ever enabled or disabled on request.
. tests/lib/machine.sh
model() { jq -r .cpu "$FERRY_RUNTIME_DIR/.machines/$1/description.json"; }
after() { ferry set web "$@" >/dev/null 2>&1 && model web; }

require "a machine is created" ferry create "$GUEST" --name web -m 32M --disk "$work/disk,size=1M" --nested --cpu host,-avx
says "a later --cpu doesn't override --nested" 0 "host,-avx,+nested" model web
says "nor does changing the model" 0 "host,+nested" after --cpu host
says "--remove disables nesting" 0 "host" after --remove nested
says "--nested enables it" 0 "host,+nested" after --nested
says "a model can disable it explicitly" 0 "host,-vmx" after --cpu host,-vmx
says "and --nested overrides that" 0 "host,+nested" after --nested

require "the machine has a snapshot" ferry snapshot web now
require "which is exported" ferry snapshot export web now "$work/web.ova"
says "importing it mentions the option" 0 "*--nested*" ferry snapshot import "$work/web.ova" --name copy --append test=idle
says "because an archive can't enable nesting" 0 "host" model copy
finish
