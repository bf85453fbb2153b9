#include "host/provision/boot_reader.h"

#include <fcntl.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/process/run_program.h"
#include "host/images/boot_reader.h"
#include "host/machines/machine_options.h"
#include "host/machines/machine_spawn.h"
#include "vmm/boot/boot_files.h"

// The helper machine has the lowest priority, so it may need more time than the user's machine did.
enum { LIMIT_FACTOR = 4, LIMIT_MORE_MS = 60000, NICE = 19 };
#define HELPER_MEMORY (UINT64_C(1) << 30)

static int boot_reader_describe(struct machine_config *config,
                                const struct image_boot_reader *reader, const struct image *image,
                                struct error *err)
{
    if (machine_config_init(config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    config->memory = HELPER_MEMORY;
    config->firmware = image->firmware;
    config->on_reboot = ON_REBOOT_EXIT;
    int r = machine_option_add_disk_path(config, reader->disk, "", false, err);
    if (!r)
        r = machine_config_set_text(&config->disks[0].base, image->path, err);
    if (!r)
        r = machine_option_add_disk_path(config, reader->seed, ",ro", false, err);
    return r ? r : machine_option_add_disk_path(config, reader->output, "", false, err);
}

// Runs the helper machine in this process. It isn't in the list of `ferry ps`, because it has a
// runtime directory of its own.
static int run_helper(const struct image_boot_reader *reader, const struct image *image)
{
    struct machine_config config;
    struct error err = {0};
    const struct start_request request = {.runtime_dir = reader->directory, .command = "run"};
    return boot_reader_describe(&config, reader, image, &err)
               ? STATUS_FAILED
               : machine_spawn(&config, &request, &err);
}

// Returns whether the machine has run: to its end, or until the limit.
static bool await_helper(pid_t child, uint64_t start_ns)
{
    uint64_t limit_ms = LIMIT_MORE_MS + start_ns / 1000000 * LIMIT_FACTOR;
    int status,
        r = program_wait_within(child, limit_ms < INT32_MAX ? (int)limit_ms : INT32_MAX, &status);
    return r == -ETIMEDOUT || (r == 0 && WIFEXITED(status) && WEXITSTATUS(status) == STATUS_OK);
}

// Returns how many bytes of the output are boot files: 0 if it has none.
static off_t measure_output(const char *path)
{
    uint8_t header[BOOT_FILES_HEADER_SIZE];
    struct boot_files files;
    auto_close int fd = open(path, O_RDONLY | O_CLOEXEC);
    off_t size = fd < 0 ? 0 : lseek(fd, 0, SEEK_END);
    bool valid = fd >= 0 && pread(fd, header, sizeof(header), 0) == (ssize_t)sizeof(header) &&
                 boot_files_parse(header, sizeof(header), (uint64_t)size, &files, NULL) == 0;
    return valid ? (off_t)(files.initrd_at + files.initrd_size) : 0;
}

static void boot_reader_read_files(const struct image *image, uint64_t start_ns)
{
    struct image_boot_reader reader;
    struct error err = {0};
    if (image_boot_reader_open(&reader, image, &err) != 0)
        return;
    pid_t child = fork();
    if (child == 0)
        _exit(run_helper(&reader, image));
    // If the helper machine didn't run, the next new machine triggers another attempt.
    if (child > 0 && await_helper(child, start_ns))
        image_boot_reader_keep(&reader, image, measure_output(reader.output), &err);
    image_boot_reader_close(&reader);
}

void boot_reader_start(const struct image *image, uint64_t start_ns)
{
    char path[PATH_MAX];
    if (image_boot_files_path(image, path, NULL) != 0 || access(path, F_OK) == 0)
        return;
    // Detach, so that the command's output and terminal are released when the command exits.
    if (program_fork_detached() != 0)
        return;
    close_range(STDERR_FILENO + 1, ~0U, 0);
    if (nice(NICE) == -1 || chdir("/") != 0)
        _exit(1);
    boot_reader_read_files(image, start_ns);
    _exit(0);
}
