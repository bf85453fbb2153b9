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
    SIZE_OPTION("max-size", "SIZE", struct image_options, limit,                                   \
                "Maximum disk size (default: 256G)"),                                              \
        FLAG_OPTION("quiet", struct image_options, quiet, "Suppress progress output",              \
                    .letter = 'q')

// Lists the files that a configuration names, and asks on a terminal whether they may be read.
static bool image_ask_for_files(const char *const *paths, unsigned count)
{
    char path[PATH_MAX];
    fprintf(stderr, "The following host files would be copied into the machine:\n");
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
    return error_set(err, EINVAL, "too many files (maximum: %d)", ALLOWED_FILES_LIMIT);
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
        fprintf(stderr, "note: only the disks were stored. To also keep the machine's hardware "
                        "settings and disk list, use --name\n");
    image_print(&image, o->download ? "pulled" : "imported", o->common.format);
    image_release(&image);
    return 0;
}

static const struct option_spec pull_options[] = {
    FLAG_OPTION("allow-http", struct image_options, http, "Allow downloads over unencrypted HTTP"),
    OPTIONS_TRANSFER,
    IMAGE_OPTIONS_DIRECTORY,
    OPTIONS_FORMAT,
    {0},
};

const struct subcommand image_pull = {
    .name = "image pull",
    .arguments = "NAME...",
    .summary = "Download the latest distribution images",
    .details = "Interrupted downloads resume on the next pull. To configure a proxy, set "
               "https_proxy, http_proxy and no_proxy.",
    .examples = "# Download two images\nferry image pull debian:12 ubuntu:24.04\n",
    .options = pull_options,
    OPTION_VALUES(struct image_options, .each = image_transfer, .download = true),
    .act = image_run,
};

static const struct option_spec import_options[] = {
    TEXT_OPTION("name", "NAME", struct image_options, name,
                "Image name (you can also refer to it by digest)"),
    CALL_OPTION("allow-file", "FILE", image_allow_file,
                "Allow an imported definition to use this file or directory (repeatable)"),
    OPTIONS_TRANSFER,
    IMAGE_OPTIONS_DIRECTORY,
    OPTIONS_FORMAT,
    {0},
};

const struct subcommand image_import = {
    .name = "image import",
    .arguments = "FILE",
    .summary = "Copy a disk image into the image store",
    .details =
        "FILE is a raw, qcow2, vmdk, vhd, vhdx or vdi image, optionally compressed. You can also "
        "import an archive (OVA, Vagrant box, tar, ZIP, 7z), a torrent, or an OVF or libvirt "
        "definition (from virsh dumpxml). `ferry run NAME` then creates a machine with the same "
        "size, disks and NICs as the original. Anything that isn't imported is reported.",
    .examples = "# Import a qcow2 image\n"
                "ferry image import server.qcow2 --name server\n",
    .options = import_options,
    OPTION_VALUES(struct image_options, .each = image_transfer),
    .act = image_run,
};
