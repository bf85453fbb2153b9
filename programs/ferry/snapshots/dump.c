// ferry dump
#include <stdio.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/sleeper.h"
#include "base/units.h"
#include "cluster/api/streams/snapshot_stream.h"
#include "host/dump/core_file.h"
#include "host/dump/dump_snapshot.h"
#include "host/machines/host_path.h"
#include "host/snapshots/disk_export.h"
#include "programs/ferry/access/machine_link.h"
#include "programs/ferry/cluster/vm_snapshots.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/image_progress.h"
#include "programs/ferry/text/output.h"

enum { PROGRESS_MS = 250 };

struct dump_options {
    struct common_options common;
    const char *snapshot;
};

struct dump {
    const struct common_options *common;
    const char *machine, *snapshot;
    char path[PATH_MAX];
    int out;
    uint64_t bytes;
    bool has_vmcoreinfo;
};

// ---- progress ----

// A thread measures a file's growth, because the writer may be another process.
struct dump_watch {
    int fd;
    struct image_progress progress;
    struct sleeping_thread thread;
};

static uint64_t dump_stored_bytes(int fd)
{
    struct stat st;
    return fstat(fd, &st) == 0 ? (uint64_t)st.st_blocks * S_BLKSIZE : 0;
}

static void *dump_watch_main(void *opaque)
{
    struct dump_watch *watch = opaque;
    struct image_progress_display display;
    image_progress_begin(&display);
    do {
        const uint64_t stored = dump_stored_bytes(watch->fd), total = watch->progress.total;
        watch->progress.done = total ? MIN(stored, total) : stored;
        image_progress_show(&watch->progress, &display);
        sleeper_sleep(&watch->thread.sleeper, clock_boottime_ns() + PROGRESS_MS * NSEC_PER_MSEC);
    } while (!atomic_load(&watch->thread.stop));
    image_progress_end(&display);
    return NULL;
}

static void dump_watch_begin(struct dump_watch *watch, int fd, enum image_step step,
                             const char *what, uint64_t total)
{
    *watch =
        (struct dump_watch){.fd = fd, .progress = {.step = step, .what = what, .total = total}};
    sleeping_thread_start(&watch->thread, dump_watch_main, watch, "the progress thread",
                          &(struct error){0});
}

// ---- the steps ----

static int dump_copy_running(const struct dump *dump, int fd, struct error *err)
{
    struct machine_link link;
    struct dump_watch watch;
    json_auto_t *memory = NULL;
    int r = machine_link_open(&link, dump->common, dump->machine, err);
    if (r)
        return r == -ESRCH
                   ? error_append(err,
                                  "To dump one of its snapshots, pass --snapshot. To capture the "
                                  "next kernel panic, run: ferry set %s --on-panic pause",
                                  dump->machine)
                   : r;
    machine_link_call(&link, "migrate.memory", NULL, &memory, &(struct error){0});
    dump_watch_begin(&watch, fd, IMAGE_STEP_COPY_MEMORY, dump->machine,
                     json_field_number(memory, "used_bytes"));
    if (link.is_proxied)
        r = control_client_call(link.client, "snapshot", json_pack("{s:b}", "dump", true), &fd,
                                link.is_here ? 1 : 0, -1, NULL, err);
    else
        r = dump_snapshot_take(link.client, fd, -1, NULL, err);
    if (!r && link.is_proxied && !link.is_here)
        r = snapshot_stream_receive(link.client, fd, err);
    sleeping_thread_stop(&watch.thread);
    machine_link_close(&link);
    return r;
}

static int dump_copy_cluster_snapshot(const struct dump *dump, int fd, struct error *err)
{
    struct vm_disk_source source = {dump->common, dump->machine, dump->snapshot,
                                    DISK_EXPORT_MEMORY};
    struct dump_watch watch;
    dump_watch_begin(&watch, fd, IMAGE_STEP_COPY_MEMORY, dump->machine, 0);
    const int r = vm_snapshots_receive_disk(&source, fd, err);
    sleeping_thread_stop(&watch.thread);
    return r;
}

static int dump_convert(struct dump *dump, int fd, bool is_temporary, struct error *err)
{
    struct snapshot_contents source;
    struct dump_watch watch;
    dump_watch_begin(&watch, dump->out, IMAGE_STEP_WRITE, dump->common->arguments[1],
                     dump_stored_bytes(fd));
    const int r = snapshot_inspect(fd, &source, err)
                      ?: core_file_write(&source, is_temporary, dump->out, err);
    sleeping_thread_stop(&watch.thread);
    byte_writer_free(&source.metadata);
    dump->has_vmcoreinfo = r > 0;
    dump->bytes = dump_stored_bytes(dump->out);
    return MIN(r, 0);
}

static int dump_convert_saved(void *dump, struct block_reader *memory, struct error *err)
{
    return dump_convert(dump, memory->layers[0].fd, false, err); // memory is never layered
}

static int dump_write(void *opaque, int out, struct error *err)
{
    struct dump *dump = opaque;
    dump->out = out;
    if (dump->snapshot && !dump->common->in_cluster)
        return disk_export_open(SNAPSHOTS_OF(dump->common->runtime_dir, dump->machine),
                                dump->snapshot, DISK_EXPORT_MEMORY, dump_convert_saved, dump, err);
    auto_close int fd = disk_export_scratch(dump->path, err);
    if (fd < 0)
        return fd;
    const int r = dump->snapshot ? dump_copy_cluster_snapshot(dump, fd, err)
                                 : dump_copy_running(dump, fd, err);
    return r ? r : dump_convert(dump, fd, true, err);
}

static int dump_act(const struct subcommand *command, void *values, struct error *err)
{
    struct dump_options *o = values;
    const char *machine = o->common.arguments[0], *file = o->common.arguments[1];
    struct dump dump = {.common = &o->common, .machine = machine, .snapshot = o->snapshot};
    char size[32];
    if (o->snapshot && !snapshot_name_is_valid(o->snapshot))
        return options_usage_error(command, "invalid snapshot name '%s'", o->snapshot);
    struct stat st;
    if (strcmp(file, "-") == 0 || (stat(file, &st) == 0 && !S_ISREG(st.st_mode)))
        return options_usage_error(
            command, "cannot write a dump to '%s': FILE must be a new regular file", file);
    if (machine_access_find(command, &o->common, machine, o->snapshot ? NEED_NOTHING : NEED_CHANGE,
                            err) ||
        host_path_resolve_output(file, o->common.runtime_dir, o->common.in_cluster ? "" : machine,
                                 dump.path, err) ||
        disk_export_as("", dump_write, &dump, dump.path, err))
        return error_prefix(err, "cannot dump '%s' to '%s'", machine, file);
    if (!dump.has_vmcoreinfo)
        fprintf(stderr,
                "warning: no VMCOREINFO note found, so crash and drgn may not be able to read this "
                "dump. The guest may still be booting, or may not be running 64-bit Linux\n");
    json_auto_t *result = json_pack("{s:s, s:I, s:b}", "name", machine, "bytes",
                                    (json_int_t)dump.bytes, "vmcoreinfo", dump.has_vmcoreinfo);
    if (o->common.format == OUTPUT_JSON)
        output_json_line(result);
    else
        printf("%s: %s written\n", file, units_format_size(dump.bytes, size, sizeof(size)));
    return STATUS_OK;
}

static const struct option_spec options[] = {
    TEXT_OPTION("snapshot", "NAME", struct dump_options, snapshot,
                "Dump the memory that was saved in this snapshot"),
    OPTIONS_COMMON,
    {0},
};

const struct subcommand command_dump = {
    .name = "dump",
    .arguments = "MACHINE FILE",
    .summary = "Write a machine's memory to an ELF core file",
    .details = "Use crash or drgn to analyze a Linux guest's dump. The guest doesn't have to "
               "respond, and a running machine pauses only briefly. To keep a machine available "
               "after a kernel panic, start it with --on-panic pause.\n\n"
               "FILE must not exist. It's a sparse file that only you can read, because it "
               "contains all of the guest's secrets.",
    .examples = "# Dump a running or paused machine\n"
                "ferry dump web vmcore\n"
                "# Dump a snapshot\n"
                "ferry dump web vmcore --snapshot before-upgrade\n",
    .options = options,
    OPTION_VALUES(struct dump_options),
    .act = dump_act,
};
