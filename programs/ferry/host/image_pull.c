// ferry image pull and import
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/process/terminal.h"
#include "base/text/printable.h"
#include "programs/ferry/host/image.h"
#include "programs/ferry/text/image_progress.h"

#define OPTIONS_TRANSFER                                                                           \
    SIZE_OPTION("max-size", "SIZE", struct image_options, limit, "refuse larger disks (256G)"),    \
        FLAG_OPTION("quiet", struct image_options, quiet, "show no progress", .letter = 'q')

// Lists the files that a description names, and asks on a terminal whether they may be read.
static bool image_ask_for_files(const char *const *paths, unsigned count)
{
    char path[PATH_MAX];
    fprintf(stderr, "The machine would get copies of these files of this host:\n");
    for (unsigned i = 0; i < count; i++) {
        snprintf(path, sizeof(path), "%s", paths[i]);
        printable_make(path, strlen(path), false);
        fprintf(stderr, "  %s\n", path);
    }
    return terminal_is_ours(STDIN_FILENO) && isatty(STDERR_FILENO) && terminal_confirm();
}

static int image_allow_file(void *options, const char *path, struct error *err)
{
    struct image_options *o = options;
    for (unsigned i = 0; i < ALLOWED_FILES_LIMIT; i++) {
        if (!o->allowed_files[i]) {
            o->allowed_files[i] = path;
            return 0;
        }
    }
    return error_set(err, EINVAL, "more than %d files", ALLOWED_FILES_LIMIT);
}

// Downloads an image, or reads it from a file.
static int image_transfer(const struct image_options *o, struct image_store *store,
                          const char *source, struct error *err)
{
    struct image_progress_display display;
    const struct image_pull_options options = {.progress = image_progress_show,
                                               .note = image_progress_note,
                                               .opaque = &display,
                                               .allow_http = o->http,
                                               .size_limit = o->limit,
                                               .allowed_files = o->allowed_files,
                                               .ask = image_ask_for_files};
    struct image image;
    image_progress_begin(&display);
    display.quiet = o->quiet;
    int r = o->download ? image_store_pull(store, source, &options, &image, err)
                        : image_store_import(store, source, o->name, &options, &image, err);
    image_progress_end(&display);
    if (r)
        return r;
    if (*image.machine && !o->name)
        fprintf(stderr, "note: only the disks were stored. With --name, ferry "
                        "also keeps the machine's hardware settings and its list of disks\n");
    image_print(&image, o->download ? "pulled" : "imported", o->common.format);
    image_release(&image);
    return 0;
}

static const struct option_spec pull_options[] = {
    FLAG_OPTION("allow-http", struct image_options, http, "allow downloads over unencrypted HTTP"),
    OPTIONS_TRANSFER,
    IMAGE_OPTIONS_DIRECTORY,
    OPTIONS_FORMAT,
    {0},
};

const struct subcommand image_pull = {
    .name = "image pull",
    .arguments = "NAME...",
    .summary = "downloads the latest images of distributions",
    .details = "An interrupted download continues with the next pull. Proxies are taken from "
               "https_proxy, http_proxy and no_proxy.",
    .examples = "ferry image pull debian:12 ubuntu:24.04\n",
    .options = pull_options,
    OPTION_VALUES(struct image_options, .each = image_transfer, .download = true),
    .act = image_run,
};

static const struct option_spec import_options[] = {
    TEXT_OPTION("name", "NAME", struct image_options, name,
                "the name of the image (machines can also use its digest)"),
    CALL_OPTION("allow-file", "FILE", image_allow_file,
                "let a description use this file, or the files in this directory; can be repeated"),
    OPTIONS_TRANSFER,
    IMAGE_OPTIONS_DIRECTORY,
    OPTIONS_FORMAT,
    {0},
};

const struct subcommand image_import = {
    .name = "image import",
    .arguments = "FILE",
    .summary =
        "copies a disk image into the store (raw, qcow2, vmdk, vhd, vhdx or vdi, also compressed)",
    .details =
        "FILE can also be an archive (OVA, Vagrant box, tar, ZIP, 7z), a torrent, or a description "
        "in OVF or\nof libvirt (virsh dumpxml). `ferry run NAME` then gives the new machine the "
        "same size, disks and\nnetwork cards. A note names each thing that was not imported.",
    .examples = "ferry image import server.qcow2 --name server\n",
    .options = import_options,
    OPTION_VALUES(struct image_options, .each = image_transfer),
    .act = image_run,
};
