// ferry screenshot
#include <fcntl.h>
#include <png.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/whole_file.h"
#include "base/library.h"
#include "host/machines/host_path.h"
#include "host/machines/screen_client.h"
#include "programs/ferry/access/screen_link.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"

// libpng is loaded only here, so that other commands start without it.
// The file may be a pipe. Returns NULL with errno.
static FILE *screenshot_create(const char *path)
{
    const int fd = path_open(path, O_WRONLY | O_CREAT | O_TRUNC | O_NONBLOCK | O_CLOEXEC, 0666);
    FILE *file = fd < 0 || fcntl(fd, F_SETFL, 0) != 0 ? NULL : fdopen(fd, "w");
    if (fd >= 0 && !file)
        close(fd);
    return file;
}

static int screenshot_write(const struct screen_copy *copy, const char *path, struct error *err)
{
    const char *ending = strrchr(path, '.');
    bool is_ppm = ending && strcasecmp(ending, ".ppm") == 0;
    struct {
        LIBRARY_MEMBER(png_image_write_to_stdio)
    } png = {0};
    if (!is_ppm && library_load(LIBRARY_PNG, LIBRARY_NAME(png_image_write_to_stdio), &png, err))
        return error_prefix(err, "cannot write PNG files (use .ppm instead)");
    if (strcmp(path, "-") != 0 &&
        whole_file_check_kind(path, is_ppm ? "P6" : "\x89PNG", "screenshot in this format", err))
        return -err->code;
    FILE *file = strcmp(path, "-") == 0 ? stdout : screenshot_create(path);
    if (!file)
        return error_set_errno(err, errno, "cannot create '%s'", path);
    png_image image = {.version = PNG_IMAGE_VERSION,
                       .width = copy->size.width,
                       .height = copy->size.height,
                       .format = PNG_FORMAT_RGB};
    bool written = is_ppm ? screen_client_write_ppm(copy, file)
                          : png.png_image_write_to_stdio(&image, file, 0, copy->pixels, 0, NULL);
    if ((file == stdout ? fflush(file) : fclose(file)) != 0 || !written)
        return error_set_errno(err, errno, "cannot write '%s'", path);
    return 0;
}

static int screenshot_one(struct machine_link *link, void *opaque, struct error *err)
{
    const struct common_options *o = opaque;
    struct screen_copy copy = {0};
    char path[PATH_MAX] = "-";
    if (strcmp(o->arguments[1], path) != 0 &&
        host_path_resolve_for(o->arguments[1], o->runtime_dir, link->name, path, err) != 0)
        return -err->code;
    auto_close int fd = screen_link_picture(link, err);
    int r = fd < 0 ? fd : screen_client_receive(fd, &copy, err);
    if (r == 0)
        r = screenshot_write(&copy, path, err);
    free(copy.pixels);
    return r;
}

// A PNG under the name of another format would confuse the programs that get it.
static int screenshot_run(const struct subcommand *command, void *values, struct error *err)
{
    static const char *const others[] = {".jpg", ".jpeg", ".gif",  ".bmp",
                                         ".tif", ".tiff", ".webp", ".pdf"};
    struct common_options *o = values;
    const char *ending = strrchr(o->arguments[1], '.');
    for (size_t i = 0; ending && i < sizeof(others) / sizeof(others[0]); i++)
        if (strcasecmp(ending, others[i]) == 0)
            return options_usage_error(command, "unsupported file type '%s': expected .png or .ppm",
                                       ending);
    return command_run_on_machines(command, o);
}

static const struct option_spec options[] = {OPTIONS_RUNTIME_DIR, OPTIONS_CLUSTER, {0}};
const struct subcommand command_screenshot = {
    .name = "screenshot",
    .arguments = "NAME FILE",
    .summary = "Save a screenshot of a machine",
    .details = "Screenshots are saved as PNG, or as PPM if FILE ends in .ppm. If FILE is -, the "
               "image is written to standard output.",
    .examples = "# Save the screen as a PNG\n"
                "ferry screenshot web boot.png\n",
    .options = options,
    .machines = &(const struct machine_command){.need = NEED_GUEST, .on_link = screenshot_one},
    .act = screenshot_run,
};
