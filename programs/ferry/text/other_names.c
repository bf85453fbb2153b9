#include "programs/ferry/text/other_names.h"

const struct other_name command_aliases[] = {
    {"attach", "console"}, {"delete", "rm"},   {"find", "image search"}, {"images", "image ls"},
    {"inspect", "show"},   {"list", "hosts"},  {"list", "ls"},           {"list", "ps"},
    {"ls", "hosts"},       {"ls", "ps"},       {"network", "net"},       {"pull", "image pull"},
    {"reboot", "restart"}, {"remove", "rm"},   {"rmi", "image rm"},      {"search", "image search"},
    {"shell", "ssh"},      {"transfer", "cp"}, {"unpause", "resume"},    {0},
};

const struct other_name command_hints[] = {
    {"build", "set up a machine, then save it as an image with `ferry commit NAME IMAGE`"},
    {"completion", "ferry's package and `make install` already install shell completion"},
    {"container prune",
     "list stopped machines with `ferry ps -a`, and delete them with `ferry rm NAME`"},
    {"container", "omit this word, as in `ferry ps` or `ferry stop NAME`"},
    {"delete", "use `ferry rm NAME`, which deletes the machine's disks permanently"},
    {"destroy", "use `ferry kill NAME` to power a machine off, or `ferry rm NAME` to delete it"},
    {"disk add", "use `ferry set NAME --disk FILE,size=SIZE`"},
    {"disk create", "use `ferry set NAME --disk FILE,size=SIZE`"},
    {"disk resize",
     "use `ferry set NAME --disk-size SIZE` or `ferry set NAME --disk ID,size=SIZE`"},
    {"export", "use `ferry disk export NAME/disk0 FILE`"},
    {"import", "use `ferry image import FILE --name NAME`"},
    {"ip", "use `ferry ps` or `ferry info NAME`"},
    {"launch", "use `ferry run IMAGE --name NAME -d`"},
    {"load", "use `ferry image import FILE --name NAME`"},
    {"mount", "use `ferry set NAME --share DIR:/PATH`"},
    {"net connect", "use `ferry set NAME --net NETWORK`"},
    {"purge", "use `ferry rm NAME` to delete a machine, or `ferry prune` to free disk space"},
    {"resize", "use `ferry set NAME --cpus N --memory SIZE --disk-size SIZE`"},
    {"save", "use `ferry disk export NAME/disk0 FILE` on a machine created from the image"},
    {"shutdown", "use `ferry stop NAME`"},
    {"status", "use `ferry ps -a` or `ferry info NAME`"},
    {"suspend", "use `ferry pause NAME`, which doesn't free the machine's memory"},
    {"system", "use `ferry prune` to free disk space, or `ferry disk ls` to see disk usage"},
    {"umount", "use `ferry set NAME --remove /PATH`"},
    {"update", "use `ferry set NAME --cpus N --memory SIZE`"},
    {"volume", "use `ferry disk ls`, or add a disk with `ferry set NAME --disk FILE,size=SIZE`"},
    {0},
};

// Delete these in the release after 0.5.0. They aren't aliases, because `ferry set` would make a
// script's temporary change permanent.
#define SAVED ", which also saves the change"
const struct other_name removed_commands[] = {
    {"api", "use `ferry cluster api`"},
    {"cpu", "use `ferry info NAME`, or `ferry set NAME --cpu-cap PERCENT`" SAVED},
    {"device add", "use `ferry set NAME --disk FILE` or `ferry set NAME --net NETWORK`" SAVED},
    {"device list", "use `ferry info NAME`"},
    {"device remove", "use `ferry set NAME --remove ID`" SAVED},
    {"device resize", "use `ferry set NAME --disk ID,size=SIZE`"},
    {"device set",
     "use `ferry set NAME --disk ID,bps=SIZE` or `ferry set NAME --net net0,link=down`" SAVED},
    {"device", "use `ferry info NAME` to list devices, and `ferry set NAME` to change them"},
    {"disk prune", "use `ferry prune disks`"},
    {"image prune", "use `ferry prune images`"},
    {"net ports", "use `ferry set NAME --net net0,open=RULE`"},
    {"serve-disks", "move the served disks to a directory pool (see the release notes)"},
    {"store", "use `ferry cluster store`"},
    {"template ls", "use `ferry disk ls`"},
    {"template prune", "use `ferry prune templates`"},
    {"template rm", "use `ferry prune templates`, which deletes all unused templates"},
    {"template", "use `ferry disk ls` or `ferry prune templates`"},
    {"unforward", "use `ferry migrate --stop-forwarding NAME`"},
    {"usage", "use `ferry cluster usage`"},
    {0},
};

const struct option_hint other_machine_options[] = {
    {"--cloud-init", "use --user-data FILE"},
    {"--cores", "use --cpus N"},
    {"--entrypoint", "pass the command after the image, as in `ferry run IMAGE COMMAND`"},
    {"--hostname", "use --name NAME"},
    {"--init", "omit it, because the guest runs its own init"},
    {"--mount", "use --share DIR:/PATH"},
    {"--network", "use --net NETWORK to join a network, or -p instead of host networking"},
    {"--privileged", "omit it, because root already has full privileges inside the guest"},
    {"--ram", "use --memory SIZE"}, // would otherwise abbreviate --ram-margin
    {"--vcpus", "use --cpus N"},
    {"--volume", "use --share DIR:/PATH"},
    {"-v", "use --share DIR:/PATH"},
    {0},
};
