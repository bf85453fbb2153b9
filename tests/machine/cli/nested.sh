#!/bin/sh
# test: quick kvm
# --nested is part of the CPU model, and is only ever enabled or disabled on request.
. tests/lib/migration.sh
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

use_fake_ssh
says "a migration plan mentions nesting" 0 "*nested virtualization*" ferry migrate web b --offline --dry-run
cat >"$work/old-ferry" <<'END'
#!/bin/sh
ferry "$@" | sed -u 's/"version": 2/"version": 1/'
END
chmod +x "$work/old-ferry"
says "and rules out a 0.4.0 host" 1 "*0.4.0*ferry set web --remove nested*" \
    ferry migrate web b --offline --dry-run --ferry-path "$work/old-ferry"

require "a snapshot has nesting as a pending change" eval 'run db idle --disk "$work/db,size=1M" && ferry set db --nested && ferry snapshot db early'
require "its machine migrates without nesting" eval 'ferry set db --remove nested && ferry migrate db b --disks copy --downtime 10s'
require "the snapshot is cloned and restored there" at b eval 'ferry clone db/early --name twin && ferry restore db early --yes'
says "which doesn't enable nesting" 0 "host?host" at b eval 'model twin; model db'
finish
