#!/usr/bin/env python3
# test: quick
"""Checks who includes and calls whom: each folder only what LAYERS allows, and no circle between folders; and who starts which
programs; and who knows the JSON of configurations; and that no line is too dense. docs/internals/architecture.md explains the order."""

import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
INCLUDE = re.compile(r'^#include "([^"]+)/[^"/]+"', re.M)
# These rely on clang-format's layout. Each captures the text before the name, and the name.
FUNCTION = r"^(?:__attribute__\(\(.*?\)\)+ )?(\w[\w *]*[ *\n])([a-z]\w*)\([^;{}]*\)"
FUNCTION_DEFINITION = re.compile(FUNCTION + r"\n\{", re.M)
FUNCTION_DECLARATION = re.compile(FUNCTION + ";", re.M)
GLOBAL_VARIABLE = re.compile(r"^(?!static )(\w[\w *]*[ *])(\w+)(?:\[\w*\])* =", re.M)

# A folder may include itself, the folders named beside it, and what those may include. Subfolders that are not named
# belong to the one above.
LAYERS = {
    "base": [],
    "devices": ["base"],
    "vmm/cpu/features": ["base"],
    "devices/net/user": ["devices"],
    "vmm": ["devices/net/user", "vmm/cpu/features"],
    "migrate": ["vmm"],
    "host/images": ["migrate"],
    "host/networks": ["migrate"],
    "host/disks": ["host/images"],
    "host/pools": ["host/disks"],
    "host/machines": ["host/pools", "host/networks"],
    "host/guest": ["host/machines"],
    "host/snapshots": ["host/guest"],
    "host/clones": ["host/snapshots"],
    "host/provision": ["host/clones"],
    "host/backups": ["host/provision"],
    "host/diagnose": ["host/backups"],
    "host/rename": ["host/backups"],
    "host/dump": ["host/snapshots"],
    "host": ["host/diagnose", "host/dump", "host/rename"],
    "host/outgoing": ["host/backups"],
    "programs/libvirt/rpc": ["vmm"],
    "programs/libvirt": ["programs/libvirt/rpc", "host", "host/outgoing"],
    "cluster/store": ["base"],
    "cluster/store/raft": ["base"],
    "cluster/store/wal": ["cluster/store/raft"],
    "cluster/store/state": ["base"],
    "cluster/store/net": ["base"],
    "cluster/store/etcd": ["cluster/store/state"],
    "cluster/store/client": ["cluster/store/net", "cluster/store/state"],
    "cluster/placement": ["vmm"],  # only to compare CPU profiles and ports
    "cluster/worker": ["host"],
    "programs/ferry-machine": ["cluster/worker"],
    "cluster/records": ["cluster/store/client", "cluster/store/wal", "cluster/placement", "cluster/worker"],
    "cluster/heartbeat": ["cluster/records"],
    "cluster/agent": ["cluster/heartbeat"],
    "cluster/manager": ["cluster/heartbeat"],
    "cluster/images": ["cluster/records"],
    "cluster/member": ["cluster/store/etcd", "cluster/store/wal", "cluster/records"],
    "cluster": ["cluster/agent", "cluster/images", "cluster/manager", "cluster/member"],
    "cluster/api": ["cluster"],
    "programs/ferryd": ["cluster/api"],
    "programs/ferry": ["programs/ferryd", "programs/libvirt"],
    "programs/ferry-guest": ["base"],
}

# Each file that starts programs, and what it starts. ferry's own are named by their entries, such as MACHINE_PROGRAM. The
# header that defines an entry must be one that the file may include, so started programs point down, too.
STARTS_PROGRAMS = {
    "cluster/api/streams/stream_process.c": "STREAM_PROGRAM",
    "programs/ferry/access/ssh_target.c": "ssh",
    "programs/ferry/bench.c": "python3",
    "programs/ferry/guest/ssh_args.c": "ssh ssh-add",
    "programs/ferry/host/cpu_model.c": "ssh",
    "programs/ferry/screen.c": "xtigervncviewer",
    "programs/ferry/ssh.c": "ssh scp",
    "cluster/agent/local_machines.c": "MACHINE_PROGRAM",
    "cluster/heartbeat/heartbeat_link.c": "HEARTBEAT_PROGRAM",
    "cluster/worker/worker_start.c": "WORKER_PROGRAM",
    "host/backups/backup_programs.c": "restic rclone",
    "host/backups/sftp_login.c": "ssh ssh-keygen",
    "host/disks/hung_storage.c": "stat",
    "host/images/convert.c": "qemu-img, and programs that unpack",
    "host/images/import/torrent.c": "aria2c",
    "host/images/verify/signature.c": "gpgv",
    "host/machines/supervisor.c": "MACHINE_PROGRAM",
    "host/diagnose/self_test.c": "qemu-img",
    "host/machines/saved_command.c": "COMMAND_PROGRAM",
    "host/snapshots/disk_export.c": "qemu-img",
    "host/networks/network_dns.c": "dnsmasq",
    "host/networks/network_links.c": "ip bridge",
    "host/networks/network_links.h": "ip",
    "host/networks/host_filter.c": "nft iptables-restore",
    "host/networks/network_firewall.c": "iptables firewall-cmd",
    "host/networks/wireguard.c": "wg",
    "host/pools/pools.c": "the programs of LVM and other storage",
    "host/backups/backup_timer.c": "systemctl",
    "host/machines/machine_scope.c": "busctl",
    "base/process/systemd_scope.c": "busctl",
    "host/machines/machine_spawn.c": "MACHINE_PROGRAM",
    "vmm/helpers/helper_share.c": "virtiofsd",
    "programs/libvirt/storage/volume_changes.c": "qemu-img",
    "vmm/qcow2/qcow2_helper.c": "qemu-nbd qemu-img",
}
# Other people's programs start by base/sandbox/confined_program.h or confined_spawn.h. These files start them otherwise, and
# say why.
SSH = "ssh needs the user's configuration, keys and ProxyCommand, and is made for hostile servers"
NETWORK = "changes the host's network as root, and reads only what ferry, the kernel and the host's firewall write"
UNCONFINED = {
    "programs/ferry/access/ssh_target.c": SSH,
    "programs/ferry/bench.c": "runs the user's own commands",
    "programs/ferry/guest/ssh_args.c": SSH,
    "programs/ferry/host/cpu_model.c": SSH,
    "programs/ferry/screen.c": "the viewer needs the user's desktop; it speaks with ferry's own VNC server",
    "programs/ferry/ssh.c": SSH,
    "host/backups/backup_timer.c": "systemctl only asks the service manager",
    "host/backups/sftp_login.c": SSH,
    "host/diagnose/self_test.c": "qemu-img creates an empty file, and opens no other",
    "host/disks/hung_storage.c": "stat only asks the kernel about a mount point",
    "host/machines/machine_scope.c": "busctl only asks logind",
    "base/process/systemd_scope.c": "busctl only asks the service manager",
    "host/networks/host_filter.c": NETWORK,
    "host/networks/network_dns.c": "dnsmasq binds low ports, and then gives up root itself",
    "host/networks/network_firewall.c": NETWORK,
    "host/networks/network_links.c": NETWORK,
    "host/networks/network_links.h": NETWORK,
    "host/networks/wireguard.c": NETWORK,
    "host/pools/pools.c": "LVM's and Ceph's tools manage the administrator's storage as root",
    "host/snapshots/disk_export.c": "qemu-img is told that its input is raw, so it parses nothing of the guest's",
    "programs/libvirt/storage/volume_changes.c": "qemu-img creates an empty file, and opens no other",
    "vmm/helpers/helper_share.c": "virtiofsd makes a sandbox of its own",
    "vmm/qcow2/qcow2_helper.c": "the programs inherit the helper's sandbox, and get a stricter filter",
}
# These files find ferry's own program, and don't start it.
FINDS_OWN_PROGRAM = {
    "cluster/api/web/files.c": "the page is beside it",
    "base/process/own_program.c": "the other programs are beside it",
    "cluster/heartbeat/heartbeat.c": "ferryd replaces a heartbeat whose file is outdated",
    "programs/ferry/access/ssh_target.c": "ssh starts it on another host",
    "programs/ferry/bench.c": "ferry-bench is a client of the commands, like a user's script",
    "host/backups/backup_timer.c": "systemd starts it for scheduled backups",
    "programs/ferry/cluster/vm_ssh.c": "ssh needs a ProxyCommand",
}
# A copy of a process has its parent's secrets. So helpers start by base/sandbox/helper_process.h. These are all other
# places that copy a process: how many a file has, and why the copy is no helper.
FORKS = {
    "base/process/janitor.c": (1, "the command itself, which deletes its temporary files after a kill"),
    "base/process/process_spawn.c": (4, "executes a program"),
    "base/process/run_program.c": (1, "for program_fork_detached()"),
    "base/sandbox/confined_program.c": (1, "enters a sandbox, and executes a program"),
    "base/sandbox/confined_spawn.c": (1, "enters a sandbox, and executes a program"),
    "base/sandbox/sandbox_loop.c": (1, "makes an event loop, and ends"),
    "base/sandbox/sandbox_namespaces.c": (2, "tries namespaces, and ends"),
    "programs/ferry/clone.c": (1, "the command itself, for one clone"),
    "programs/ferry/guest/background.c": (1, "the command continues in the background"),
    "programs/ferry/host/image_trial.c": (1, "the command itself, for one step of `ferry image check`"),
    "programs/ferry/report/machine_report.c": (1, "the command continues beside its machine, to write the report"),
    "programs/ferry/screen.c": (1, "the command itself, for one viewer, whose bytes it only passes on"),
    "programs/ferry/ssh.c": (1, "the command itself, for one source of `ferry cp`"),
    "programs/ferry/start_at_boot.c": (1, "the command itself, for one machine"),
    "programs/ferry/stop.c": (1, "the command itself, for one machine"),
    "programs/ferry/snapshots/snapshots.c": (1, "the command continues in the background"),
    "cluster/worker/cluster_snapshots.c": (1, "the worker continues in the background"),
    "cluster/worker/replica/replica_receiver.c": (1, "a single-threaded listener starts a receiver for each connection"),
    "programs/ferry-machine/machine_launch.c": (1, "becomes the machine"),
    "programs/ferry-machine/machine_program_run.c": (1, "becomes the machine"),
    "programs/ferry-machine/receiver_command.c": (2, "becomes the machine"),
    "programs/ferry-machine/ssh_receiver.c": (1, "becomes the machine"),
    "host/diagnose/self_test_guest.c": (1, "executes ferry-machine"),
    "programs/libvirt/server.c": (1, "the server itself, for one connection"),
    "programs/libvirt/session.c": (1, "the server itself, for one slow call"),
    "programs/libvirt/domains/events.c": (1, "the server itself, which watches the machines"),
    "programs/libvirt/domains/transient.c": (1, "the server itself, which waits for a machine's end"),
    "programs/libvirt/domains/vnc_port.c": (2, "the server itself, for a machine's VNC port, and for one viewer, whose bytes it passes on"),
    "programs/libvirt/domains/migration.c": (1, "executes ferry-machine"),
    "host/machines/running_disks.c": (1, "calls statx() on storage that may hang, and exits"),
    "host/machines/supervisor.c": (1, "the part of a machine that stays outside the sandbox"),
    "host/provision/boot_reader.c": (2, "the command continues in the background, and executes ferry-machine"),
    "vmm/qcow2/qcow2_helper.c": (1, "enters a stricter filter, and executes a program"),
}
FORK = re.compile(r"(?<![\w>.])(?<!^pid_t )(?:v?fork|_Fork|forkpty|clone3?|daemon|process_fork|program_fork_detached)\("
                  r"|syscall\(\s*(?:SYS|__NR)_(?:v?fork|clone)", re.M)
# Only host/disks/disk_files*.c deletes, renames and replaces the files of disks. Each other file that removes or renames
# anything is here, by the beginning of its path, with what that is.
REMOVES_FILES = {
    "host/disks/disk_files": "disks",
    "cluster/api/backups/jobs.c": "the reports of jobs",
    "cluster/api/backups/secrets.c": "the passwords of removed repositories",
    "cluster/api/metrics/history.c": "old graphs",
    "base/control/local_socket.c": "dead sockets",
    "base/files/": "what the caller names",
    "base/guest_link/file_tree_receive.c": "unfinished copies, and the files that a user copies over",
    "programs/ferry/guest/run_files.c": "the results directory that it created",
    "programs/ferry/screen.c": "a socket",
    "host/machines/forwarding.c": "the sockets of killed helpers",
    "cluster/worker/cluster_templates.c": "templates, on which no disk depends",
    "cluster/worker/replica/replica_files.c": "the state of a replica",
    "cluster/worker/replica/replica_job.c": "jobs and their reports",
    "host/backups/backup_timer.c": "its systemd units",
    "cluster/agent/outbound.c": "a socket",
    "cluster/agent/host_networks.c": "records of networks",
    "cluster/agent/local_machines.c": "locks",
    "cluster/heartbeat/heartbeat_link.c": "a socket",
    "cluster/member/": "a member's keys and records",
    "cluster/records/host_": "a host's keys and records",
    "cluster/worker/cluster_snapshots.c": "the snapshots of a machine that was deleted or has left",
    "devices/block/block_create.c": "the unfinished files of a disk that doesn't exist yet",
    "devices/block/overlay_files.c": "the map of a disk that doesn't exist yet",
    "host/clones/template_files.c": "the files of a snapshot that was made for the template",
    "host/backups/restic/storage_directory.c": "locks and unfinished files in a repository",
    "host/diagnose/self_test.c": "its temporary directory",
    "host/images/": "images, downloads and unfinished seeds",
    "host/machines/login.c": "a private key",
    "host/machines/saved_machine.c": "descriptions",
    "host/machines/saved_memory.c": "memory that was used or discarded",
    "host/networks/network.c": "records of networks",
    "host/networks/network_ports.c": "records of taps",
    "host/networks/network_watcher.c": "its lock file",
    "host/rename/machine_rename.c": "the marker of a rename",
    "host/snapshots/disk_export.c": "unfinished exports",
    "host/snapshots/snapshot_layers.c": "layers of snapshots",
    "host/snapshots/snapshot_receive.c": "snapshots that are arriving",
    "host/snapshots/snapshot_restore.c": "the record of a restore",
    "host/snapshots/snapshot_restore_trial.c": "links to staged files",
    "host/snapshots/snapshot_tree.c": "merged snapshots",
    "host/snapshots/snapshots.c": "unfinished snapshots and copies",
    "programs/libvirt/domains/variables.c": "the UEFI variables of undefined domains",
    "cluster/store/wal/": "the store's log",
    "vmm/helpers/helper_user_net.c": "a socket",
    "vmm/qcow2/backing_record.c": "the digests of backing files",
    "vmm/runtime_dir.c": "sockets, locks and logs",
    "vmm/runtime_facts.c": "cached facts",
    "vmm/sched/cpu_cgroup.c": "control groups",
}
# Only vmm/config/ knows the members of a description's JSON. These keys are in no call of another file, unless that file has
# them in a format of its own, such as statistics, placement rules or the answers of methods.
CONFIG_KEY = re.compile(r'"(disks|nets|shares|vsock|kernel|initrd|append|firmware_vars|boot|oem_strings|tuning|virtio_console'
                             r'|guest_agent|rng|on_reboot|on_triple_fault|on_panic|temporary|debug_exit'
                             r'|no_links|sector_size|reconnect_delay_ns)"')
JSON_CALL = re.compile(r"\b(?:json_\w+|output_\w+_of) ?\([^;]*")
INTO_CONFIG_JSON = re.compile(
    r"\b(?:json_(?:object_(?:get|set|set_new|del|foreach)|field_\w+)|output_\w+_of) ?\([\w>.-]*(?:config_json|description),"
    r'|\b(?:json_object_get|json_field_\w+)\(\s*json_object_get\(\w+, "(?:description|next|next_start)"\)'
    r"|\bjson_loads\([^;]*(?:\.|->)(?:config_text|next)\b"
    r"|hardware(?:\.|->)settings|(?:spec|record)(?:\.|->)stored\b|\bguest_(?:disk_to_json|nic_to_json|hardware_put_settings)")
OTHER_FORMATS = {
    "cluster/api/backups/restore.c": "nets",
    "cluster/api/backups/restore_plan.c": "nets",
    "cluster/api/methods/api_disks.c": "disks",
    "cluster/api/methods/api_networks.c": "nets",
    "cluster/api/methods/api_replicas.c": "disks",
    "programs/ferry/cluster/cluster_disks.c": "disks",
    "programs/ferry/cluster/vm_set.c": "nets",
    "programs/ferry/migrate.c": "disks",
    "programs/ferry/report/conditions.c": "kernel initrd",
    "programs/ferry/text/migration_plan.c": "disks nets vsock",
    "programs/ferry/text/migration_progress.c": "disks",
    "programs/ferry/rm.c": "disks",
    "programs/libvirt/domains/migration.c": "disks",
    "cluster/agent/host_networks.c": "nets",
    "cluster/agent/network_driver.c": "nets",
    "cluster/agent/preparation.c": "disks",
    "cluster/manager/placer.c": "nets",
    "cluster/records/record_values.c": "disks",
    "cluster/records/whereabouts.c": "nets",
    "cluster/worker/cluster_disk.c": "disks",
    "cluster/worker/cluster_inventory.c": "disks",
    "host/backups/backup_make.c": "disks",
    "host/guest/live_resize.c": "boot",
    "host/images/import/import_machine.c": "disks nets",
    "host/images/import/vagrant_box.c": "disks",
    "host/images/store_names.c": "disks",
    "host/machines/incoming_check.c": "disks",
    "host/outgoing/migration_request.c": "disks",
    "host/provision/boot_cache.c": "kernel initrd",
    "host/provision/imported_machine.c": "disks nets",
    "host/provision/new_machine.c": "disks",
    "host/snapshots/receive_files.c": "disks sector_size",
    "host/snapshots/snapshot_send.c": "disks sector_size",
    "migrate/change_control.c": "kernel initrd",
    "migrate/description.c": "disks",
    "migrate/migrate_control.c": "disks",
    "migrate/source_status.c": "disks",
    "vmm/machine_resize.c": "boot",
}
# These folders work with the files of machines, and open them through base/files/confined_path.h.
MACHINE_FILE_FOLDERS = ("cluster/worker/", "devices/block/", "host/backups/", "host/clones/", "host/disks/", "host/machines/",
                        "host/outgoing/", "host/pools/", "host/provision/", "host/snapshots/", "migrate/snapshot/",
                        "programs/ferry-machine/", "programs/ferry/snapshots/", "programs/libvirt/domains/",
                        "programs/libvirt/storage/", "vmm/boot/", "vmm/disks/", "vmm/qcow2/")
# Their files that use other paths directly, and which ones.
OPENS_OTHER_PATHS = {
    "cluster/worker/cluster_disk.c": "the image store",
    "cluster/worker/cluster_storage.c": "a storage directory, only for its marker",
    "cluster/worker/replica/replica_job.c": "the runtime directory",
    "devices/block/block_image.c": "/proc",
    "host/backups/backup_schedules.c": "the data directory",
    "host/backups/backup_target.c": "a password file",
    "host/backups/backup_timer.c": "systemd's units",
    "host/backups/repository.c": "a repository",
    "host/backups/sftp_login.c": "SSH keys",
    "host/backups/source_running.c": "/proc, and a buffer without a name",
    "host/clones/template.c": "the data directory",
    "host/disks/incoming_disks.c": "the data directory",
    "host/disks/inventory": "the data directory",
    "host/disks/storage_marker.c": "a storage directory, only for its marker",
    "host/machines/forwarding.c": "the runtime directory",
    "host/machines/restart_lock.c": "the data directory",
    "host/machines/run_record.c": "the runtime directory",
    "host/machines/running_": "/proc",
    "host/machines/saved_": "the data directory",
    "host/machines/supervisor.c": "the runtime directory",
    "host/provision/boot_reader.c": "the image store",
    "host/provision/new_machine.c": "the first bytes of a file whose import opens it again",
    "programs/ferry-machine/machine_creation.c": "the image store",
    "programs/libvirt/domains/variables.c": "the data directory",
    "programs/libvirt/storage/pools.c": "the list of pools, and their directories",
    "vmm/boot/firmware_files.c": "the host's firmware",
    "vmm/qcow2/descriptors_main.c": "nothing: it replaces open() in qemu-nbd",
}
BY_PATH = re.compile(r"(?<![\w>.])(?:(f?open|creat|truncate|l?chown|chmod|unlink|rename|link|mkdir|rmdir|mkdtemp|mko?stemp)\("
                     r"|(openat|renameat2?|unlinkat|mkdirat|linkat)\(AT_FDCWD)([^;{]*)")
MACHINE_FILE = re.compile(r"\bdisk(s\[[^]]*\])?(->|\.)(path|base|backing)\b|(->|\.)(kernel|initrd|firmware_vars)\b")
REMOVAL = re.compile(r"(?<![\w>.])(unlink(?:at)?|rename(?:at2?)?|remove|truncate|path_remove|path_rename|path_move|image_remove_tree"
                     r"|uv_fs_unlink|uv_fs_rename)\(([^;{]*)")
START = re.compile(r"\b(run_program\w*|program_start|process_spawn|confined_program_run|confined_spawn|exec[lv]p?e?|posix_spawnp?|uv_spawn|popen|system)\(")
OWN_PROGRAM = r'(?:\bPROGRAM_SELF\b|"/proc/self/exe"|->program\b)'
# The beginning of a list of arguments for one of ferry's programs. The group is the first argument.
OWN_ARGUMENTS = re.compile(rf'\{{(?:\(char \*\))?(?:\w*{OWN_PROGRAM}|"ferryd?"),\s*(?:\(char \*\))?([^,\s]+),[^;]*\bNULL\}}')
OWN_MACHINE = re.compile(r"\bmachine_program_find\b|\bmachines->program\b")
ENTRY = re.compile(r"\b(?:MACHINE|WORKER|STREAM|HEARTBEAT|COMMAND)_PROGRAM\b")

def layer_of(folder):
    """The most exact entry of LAYERS for a folder, or None for what is no layer (guest/, tests/)."""
    while folder and folder not in LAYERS:
        folder = folder.rpartition("/")[0]
    return folder or None

def sources(pattern):
    """The product's files that run on hosts, relative to the checkout, with their texts."""
    for top in sorted({layer.split("/")[0] for layer in LAYERS}):
        for path in sorted((ROOT / top).rglob(pattern)):
            name = path.relative_to(ROOT).as_posix()
            if not name.startswith(("programs/ferry-guest/", "programs/page/")):
                yield name, path.read_text(encoding="utf-8")

def check_coverage():
    """A folder that has moved, or is new, must not escape the other checks."""
    files = [path.relative_to(ROOT).as_posix() for top in ROOT.iterdir() if top.name not in ("build", "guest", "tests", ".git")
             for path in top.rglob("*.[ch]") if "node_modules" not in path.parts]
    faults = [f"{name}: LAYERS has no entry for its folder" for name in sorted(files) if not layer_of(name)]
    faults += [f"{name} is listed, but doesn't exist"
               for table in (LAYERS, STARTS_PROGRAMS, UNCONFINED, FINDS_OWN_PROGRAM, FORKS, REMOVES_FILES, OTHER_FORMATS)
               for name in table if not any(file.startswith(name) for file in files)]
    print(f"{'not ok' if faults else 'ok'} - each C file has a layer, and each listed path exists", *faults, sep="\n# ")
    return not faults

def reachable(layer, above=()):
    """All layers that `layer` may include, itself among them."""
    if layer in above:
        raise ValueError(f"LAYERS has a circle: {' -> '.join([*above, layer])}")
    found = {layer}
    for lower in LAYERS[layer]:
        found |= reachable(lower, (*above, layer))
    return found

def violations(path, text):
    """The includes of a file that its layer does not allow."""
    own = layer_of(str(pathlib.PurePosixPath(path).parent))
    allowed = reachable(own)
    return [f"{path}: {own} must not include {folder}" for folder in INCLUDE.findall(text)
            if layer_of(folder) and layer_of(folder) not in allowed]

def upward_calls(listing):
    """The symbols that objects take from a layer that they may not use. `listing` is the output of `nm -gPA`.
    Includes alone don't show these: a header of a low layer can declare a function of a high one."""
    symbols = [line.replace(":", "", 1).split()[:3] for line in listing.splitlines()]
    defined_in = {}
    for path, name, kind in symbols:
        if kind not in "Uwv":
            defined_in.setdefault(name, set()).add(layer_of(path))
    return [f"{path}: {layer_of(path)} must not use {name} of {min(defined_in[name])}" for path, name, kind in symbols
            if kind in "Uwv" and name in defined_in and not defined_in[name] & reachable(layer_of(path))]

def check_symbols():
    """Prints the checks of the linker's symbols. Returns whether they have passed."""
    works = (upward_calls("vmm/a.o: f U\nhost/disks/b.o: f T 0 1\n")
             and not upward_calls("vmm/a.o: f T 0 1\nhost/disks/b.o: f U\n"))
    print(f"{'ok' if works else 'not ok'} - a call that points up is found")
    objects = [name.removesuffix(".c") + ".o" for name, _ in sources("*.c")
               if not name.endswith(("/compile_main.c", "/descriptors_main.c", "_absent.c"))]  # these aren't linked with ferry
    wrong = upward_calls(subprocess.check_output(["nm", "-gPA", *objects], cwd=ROOT / "build/obj", text=True))
    print(f"{'not ok' if wrong else 'ok'} - every call points down", *wrong, sep="\n# ")
    return works and not wrong

def duplicate_names(files):
    """The functions that share their name with a global function or variable. Static functions in headers count as global."""
    places, global_names, functions = {}, set(), set()
    for path, text in files:
        functions.update(name for _, name in FUNCTION_DEFINITION.findall(text))
        for prefix, name in FUNCTION_DEFINITION.findall(text) + GLOBAL_VARIABLE.findall(text):
            places.setdefault(name, set()).add(path)
            if "static" not in prefix.split() or path.endswith(".h"):
                global_names.add(name)
    return [f"{name} is defined in {' and '.join(sorted(places[name]))}: rename one of them"
            for name in sorted(global_names & functions) if name != "main" and len(places[name]) > 1]

def misplaced_declarations(files):
    """The functions that are declared in one layer's header but defined in another layer."""
    defined_in = {name: path for path, text in files for prefix, name in FUNCTION_DEFINITION.findall(text)
                  if "static" not in prefix.split()}
    return [f"{path}: declare {name}() in a header beside {defined_in[name]}" for path, text in files if path.endswith(".h")
            for _, name in FUNCTION_DECLARATION.findall(text) if layer_of(defined_in.get(name, path)) != layer_of(path)]

def check_functions():
    """Keeps searches and call graphs accurate, so it also covers the code that runs in guests."""
    files = [(name, text) for name, text in sources("*.[ch]") if not name.endswith("_absent.c")]  # these replace other files
    files += [(path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8"))
              for top in ("guest", "programs/ferry-guest") for path in sorted((ROOT / top).rglob("*.[ch]"))]
    public, private = ("vmm/a.c", "int f(void)\n{"), ("base/b.c", "static char *f(int a,\n    int b)\n{")
    duplicates, misplaced = duplicate_names(files), misplaced_declarations(files)
    are_unique = (duplicate_names([public, private]) and duplicate_names([("vmm/a.c", "const struct s f = {"), private])
                  and not duplicate_names([("vmm/a.c", private[1]), private]) and not duplicates)
    print(f"{'ok' if are_unique else 'not ok'} - global function names are unique", *duplicates, sep="\n# ")
    are_placed = (misplaced_declarations([public, ("base/a.h", "int f(void);")])
                  and not misplaced_declarations([public, ("vmm/a.h", "int f(void);")]) and not misplaced)
    print(f"{'ok' if are_placed else 'not ok'} - each function is declared in the layer that defines it", *misplaced, sep="\n# ")
    return are_unique and are_placed

def program_faults(path, text):
    """What is wrong with the programs that a file starts."""
    code = re.sub(r"//.*", "", text)
    if path.startswith(("base/process/run_program.", "base/process/process_spawn.", "base/sandbox/confined_",
                        "base/sandbox/helper_process.")):  # they start what their callers say
        return []
    # ferry-machine is a program of its own, so its arguments are no command.
    code = OWN_MACHINE.sub("MACHINE_PROGRAM", code)
    starts, entries = bool(START.search(code)), set(ENTRY.findall(code))
    faults = [f"{path}: runs the command line with {word}: call a function instead"
              for word in OWN_ARGUMENTS.findall(code) if not ENTRY.fullmatch(word)]
    if starts != (path in STARTS_PROGRAMS):
        faults.append(f"{path}: STARTS_PROGRAMS must have it exactly if it starts programs")
    elif starts and entries != set(ENTRY.findall(STARTS_PROGRAMS[path])):
        faults.append(f"{path}: starts {sorted(entries)} of ferry, and STARTS_PROGRAMS says something else")
    is_unconfined = (any(not call.startswith("confined_") for call in START.findall(code))
                     and bool(ENTRY.sub("", STARTS_PROGRAMS.get(path, "")).strip()))
    if is_unconfined != (path in UNCONFINED):
        faults.append(f"{path}: UNCONFINED must have it exactly if it starts another's program without a sandbox")
    if re.search(OWN_PROGRAM, code) and not entries and path not in FINDS_OWN_PROGRAM:
        faults.append(f"{path}: uses ferry's own program without an entry: call a function instead")
    return faults

def removal_faults(path, text):
    """The calls with which a file could delete or replace a disk without asking the inventory."""
    if not path.endswith(".c") or path.startswith("host/disks/disk_files"):
        return []
    return [f"{path}: calls {call}(): use host/disks/disk_files.h for disks, and REMOVES_FILES for other files"
            for call, arguments in REMOVAL.findall(re.sub(r"//.*", "", text))
            if not path.startswith(tuple(REMOVES_FILES)) or re.search(r"\bdisk(s\[|->|\.)", arguments)]

def check_removals():
    works = (removal_faults("host/machines/supervisor.c", "unlink(path);")
             and removal_faults("host/machines/login.c", "unlink(config->disks[0].path);")
             and not removal_faults("host/machines/login.c", "unlink(key);"))
    faults = [fault for name, text in sources("*.c") for fault in removal_faults(name, text)]
    print(f"{'ok' if works and not faults else 'not ok'} - only one module deletes and renames the files of disks")
    for line in faults:
        print(f"# {line}")
    return works and not faults

def config_json_faults(path, text):
    """The places at which a file looks into the JSON of a configuration."""
    if path.startswith("vmm/config/"):
        return []
    code = re.sub(r"//.*", "", text)
    keys = {key for call in JSON_CALL.findall(code) for key in CONFIG_KEY.findall(call)}
    found = [f'"{key}"' for key in sorted(keys - set(OTHER_FORMATS.get(path, "").split()))] + INTO_CONFIG_JSON.findall(code)
    return [f"{path}: {what}: use struct machine_config, or list a key of another format in OTHER_FORMATS" for what in found]


def check_config_json():
    works = (config_json_faults("programs/ferry/x.c", 'json_array_foreach (json_object_get(a, "disks"), i, disk)')
             and config_json_faults("programs/ferry/x.c", 'json_field_number(q->config_json, "cpus");')
             and config_json_faults("programs/ferry/x.c", "json_loads(entry->machine.next, 0, NULL);")
             and config_json_faults("programs/ferry/x.c", 'json_pack("{s:s,\n s:s}", "name", f(a), "append", b);')
             and not config_json_faults("programs/ferry/x.c", 'json_object_get(record, "description");'))
    faults = [fault for name, text in sources("*.[ch]") for fault in config_json_faults(name, text)]
    print(f"{'ok' if works and not faults else 'not ok'} - only vmm/config knows the JSON of configurations", *faults, sep="\n# ")
    return works and not faults


def fork_faults(path, text):
    found, allowed = len(FORK.findall(re.sub(r"//.*", "", text))), FORKS.get(path, (0,))[0]
    return [] if found == allowed else [f"{path}: {found} forks, and FORKS has {allowed}: use helper_start() for helpers"]


def check_forks():
    works = (fork_faults("host/images/download.c", "child = _Fork();") and fork_faults("programs/ferry/screen.c", "fork(); fork();")
             and not fork_faults("programs/ferry/screen.c", "fork(); // fork()"))
    faults = [fault for name, text in sources("*.[ch]") for fault in fork_faults(name, text)]
    print(f"{'ok' if works and not faults else 'not ok'} - only the listed places copy a process", *faults, sep="\n# ")
    return works and not faults


# The files that sleep by themselves. Code that tries something again until a time limit uses base/retry.h instead.
SLEEPS = [
    # The helpers.
    "base/clock.h", "base/retry.h", "base/sleeper.c",
    # They set a pace, or wait for a given time.
    "cluster/api/methods/api_network_check.c", "cluster/api/tokens.c", "cluster/images/image_tasks.c", "host/diagnose/measure.c",
    "host/machines/screen_client.c", "host/machines/supervisor.c", "migrate/source_networks.c", "migrate/source_rounds.c",
    "programs/ferry/access/daemon_access.c", "programs/ferry/backups/in_cluster.c",
    "programs/ferry/stats.c", "programs/ferry/text/start_phases.c", "programs/ferry/top.c", "programs/libvirt/domains/transient.c",
    "programs/libvirt/server.c", "vmm/disks/change_file.c", "vmm/helpers/helper_rbd.c", "vmm/screen/vnc_login.c",
    "cluster/worker/replica/replica_sender.c", "host/networks/network_watcher.c", "host/networks/port_relay.c",
    # They limit the number of attempts, because one attempt can take long.
    "host/backups/repository.c", "host/backups/restic/storage_rest.c", "host/images/download.c",
    "programs/ferry/access/machine_link.c", "programs/libvirt/domains/domain.c",
    # Its pauses are random, so that a cluster's clients don't return at the same moment.
    "cluster/store/client/client_requests.c",
    # They wait for other programs.
    "programs/ferry-machine/machine_creation.c",
]
# What only one place does: the subject, a pattern and an example of it, the files or folders that may, and what others use.
ONE_WAY = [
    # A loop that ends when lseek() fails takes the rest of a disk for a hole.
    ("asks for a file's holes", r"lseek\([^;]*SEEK_(DATA|HOLE)", "lseek(fd, 0, SEEK_DATA);", ["base/files/file_range.c"],
     "base/files/file_range.h"),
    ("loads libraries", r"\bdlm?open\(", 'dlopen("libz.so.1", 0);', ["base/library.c"], "base/library.h"),
    ("computes free space", r"\bf_(bavail|bfree|favail)\b", "fs.f_bavail * fs.f_frsize", ["base/files/free_space.c"],
     "base/files/free_space.h"),
    ("resolves names", r"\b(getaddrinfo|gethostbyname\w*)\(", "getaddrinfo(host, port, &hints, &found);", ["base/net/resolve.c"],
     "base/net/resolve.h"),
    ("redraws a line on the terminal", r'"\\r(?!\\n|")|\\(033|e|x1b)\[[02]?K', r'printf("\r%s", text);',
     ["programs/ferry/text/status_line.c"], "programs/ferry/text/status_line.h"),
    # A second rule for where a machine can run has always ended up disagreeing with the first.
    ("maps a path to its pool", r"\bfacts_find_pool\(", "facts_find_pool(facts, disk->path)",
     ["cluster/records/whereabouts.c", "cluster/records/facts.", "cluster/records/path_policy.c", "cluster/agent/host_storage.c",
      "cluster/agent/preparation.c", "cluster/api/methods/api_disks.c"], "whereabouts_pool_of()"),
    ("compares the proofs of machines and hosts", r"\bstorage_(proofs_of_host|has_all)\(", "storage_has_all(proofs, recorded)",
     ["cluster/records/whereabouts.c", "cluster/records/storage_proofs."], "whereabouts_host_has()"),
    ("classifies a machine's files and NICs",
     r"\bclass = RESOURCE_|\b(own_disks_(exist|holder|are_on|lack_pool)|storage_(needs|use)_of|constraints_need_local_pool|facts_list_local)\("
     r'|\b(facts_find_pool|whereabouts_pool_of)\([^;]*"shared"', 'json_object_get(whereabouts_pool_of(facts, path), "shared")',
     ["cluster/records/whereabouts.c"], "whereabouts_of()"),
    # The smallest device shows what a new one has to touch.
    ("names the device rng", r"(?i)(\b|_)rng(\d|\b|_)", "if (config->rng)",
     ["devices/virtio/virtio_rng.", "vmm/config/builtin_devices.h", "programs/libvirt/", "host/images/import/libvirt_domain.c"],
     "the table in vmm/config/builtin_devices.h"),
    ("sleeps", r"\b(clock_sleep_ns|(clock_)?nanosleep|u?sleep)\(|\bpoll\(NULL", "usleep(1000);", SLEEPS,
     "base/retry.h, or list the file in SLEEPS"),
]


def check_one_way():
    code = {name: re.sub(r"//.*", "", text) for name, text in sources("*.[ch]")}
    holds = True
    for subject, pattern, example, places, instead in ONE_WAY:
        found = [name for name, text in code.items() if re.search(pattern, text)]
        faults = [f"{name}: use {instead}" for name in found if not name.startswith(tuple(places))]
        works = found and re.search(pattern, example)
        print(f"{'ok' if works and not faults else 'not ok'} - only the listed code {subject}", *faults, sep="\n# ")
        holds = holds and works and not faults
    return holds


def path_faults(path, text):
    """The calls with which a file could follow a link on the way to a machine's files."""
    is_watched = path.startswith(MACHINE_FILE_FOLDERS) and not path.startswith(tuple(OPENS_OTHER_PATHS))
    return [f"{path}: calls {call or call_at}(): use base/files/confined_path.h, or OPENS_OTHER_PATHS for no machine's files"
            for call, call_at, arguments in BY_PATH.findall(re.sub(r"//.*", "", text))
            if MACHINE_FILE.search(arguments) or (is_watched and not arguments.startswith(('"/proc/', '"/dev/', '"/sys/')))]


def check_paths():
    works = (path_faults("host/snapshots/new.c", "fd = open(copy, O_RDONLY);")
             and path_faults("host/disks/inventory.c", "unlink(config->disks[i].path);")
             and path_faults("programs/ferry/new.c", 'fopen(config->kernel, "re");')
             and not path_faults("host/snapshots/new.c", "path_open(copy, O_RDONLY, 0); openat(dir, name, O_RDONLY);"))
    faults = [fault for name, text in sources("*.c") for fault in path_faults(name, text)]
    print(f"{'ok' if works and not faults else 'not ok'} - only one module opens the files of machines", *faults, sep="\n# ")
    return works and not faults


def dense_faults(path, text):
    """The worst forms that CONTRIBUTING.md forbids: assignments in `if` and `return`, and nested conditionals on one line."""
    code = re.sub(r"""//.*|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])+'""", "", text)
    faults = []
    for assignment in re.finditer(r"\((?!\.)[^;{}(),]* [-+*/|&]?= ", code):
        statement = code[max(code.rfind(sign, 0, assignment.start()) for sign in ";{}") + 1:assignment.start()]
        if re.findall(r"\b(?:if|return|for|while)\b", statement)[-1:] in (["if"], ["return"]):
            faults.append(f"{path}:{code.count(chr(10), 0, assignment.start()) + 1}: make the assignment a statement of its own")
    for number, line in enumerate(code.splitlines(), 1):
        if line.count(" ? ") > 1 and re.search(r" \? [^,;()]* \? ", re.sub(r"\([^()?]*\)", "", line)):
            faults.append(f"{path}:{number}: nested conditionals: use `if`")
    return faults


def check_density():
    works = (dense_faults("x.c", "if (r ||\n (r = f(a)))") and dense_faults("x.c", "return -(*err = why).code;")
             and dense_faults("x.c", "r = fd < 0 ? fd : fsync(fd) ? -errno : 0;")
             and not dense_faults("x.c", 'if (a)\n while ((n = f("(a = ? ? ", b ? 1 : 2, c ? 3 : 4)) > 0)'))
    faults = [fault for name, text in sources("*.c") for fault in dense_faults(name, text)]
    print(f"{'ok' if works and not faults else 'not ok'} - no assignment or conditional hides in another expression", *faults, sep="\n# ")
    return works and not faults


def main():
    # The check itself: an include that points up is found, one that points down is not.
    works = (violations("base/log.c", '#include "vmm/machine.h"\n')
             and violations("cluster/store/raft/raft.c", '#include "cluster/store/wal/wal.h"\n')
             and not violations("vmm/boot/elf_image.c", '#include "base/error.h"\n#include "vmm/ram.h"\n'))
    print(f"{'ok' if works else 'not ok'} - an include that points up is found")
    counts = (program_faults("host/machines/rm.c", 'run_program(words, "coreutils", err);')
              and program_faults("host/machines/login.c", 'a[] = {"ferry", "start", name, NULL}; run_program(a);')
              and program_faults("host/machines/supervisor.c", 'a[] = {PROGRAM_SELF, "start", NULL}; execv(MACHINE_PROGRAM);')
              and program_faults("host/backups/backup_programs.c", "confined_spawn(a); process_spawn(b);")
              and not program_faults("host/machines/supervisor.c", "a[] = {PROGRAM_SELF, MACHINE_PROGRAM, b, NULL}; execv(a);"))
    print(f"{'ok' if counts else 'not ok'} - a program that isn't listed is found, and so is the command line")
    wrong, runners = [], []
    for name, text in sources("*.[ch]"):
        wrong += violations(name, text)
        runners += program_faults(name, text)
    print(f"{'not ok' if wrong else 'ok'} - every include points down")
    print(f"{'not ok' if runners else 'ok'} - all started programs are listed, and none is ferry's command line")
    for line in wrong + runners:
        print(f"# {line}")
    others = [check_coverage(), check_config_json(), check_removals(), check_paths(), check_forks(), check_one_way(), check_density(),
              check_functions(), check_symbols()]
    return 1 if not all(others) or wrong or runners or not works or not counts else 0

if __name__ == "__main__":
    sys.exit(main())
